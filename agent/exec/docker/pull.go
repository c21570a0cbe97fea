package docker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// RegistryHost returns the registry host of an image reference. The default is docker.io.
func RegistryHost(reference string) string {
	host, _, found := strings.Cut(reference, "/")
	if found && (strings.ContainsAny(host, ".:") || host == "localhost") {
		return host
	}
	return "docker.io"
}

// IsMutableTag reports whether reference is expected to resolve to different images over time. Such
// a reference has no digest, and either no tag or the tag "latest".
func IsMutableTag(reference string) bool {
	_, tag, tagged := strings.Cut(reference[strings.LastIndexByte(reference, '/')+1:], ":")
	return !strings.Contains(reference, "@") && (!tagged || tag == "latest")
}

// RegistryDigest reads the manifest of reference from its registry, and returns the digest. Podman does not support this query.
func (c *Client) RegistryDigest(ctx context.Context, reference, auth string) (string, error) {
	resp, err := c.sendWithAuth(ctx, auth, http.MethodGet, "/distribution/"+reference+"/json", nil)
	if err != nil {
		return "", err
	}
	defer resp.Close()
	var remote struct{ Descriptor struct{ Digest string } }
	if err := json.NewDecoder(io.LimitReader(resp, maxResponseBytes)).Decode(&remote); err != nil {
		return "", markUnreachable(err)
	}
	return remote.Descriptor.Digest, nil
}

// IsImageUpToDate reports whether the local image has the RegistryDigest of reference.
func (c *Client) IsImageUpToDate(ctx context.Context, reference, auth string) (bool, error) {
	digest, err := c.RegistryDigest(ctx, reference, auth)
	if err != nil {
		return false, err
	}
	local, err := c.InspectImage(ctx, reference)
	return slices.ContainsFunc(local.RepoDigests, func(d string) bool { return strings.HasSuffix(d, "@"+digest) }), err
}

// PullProgress is the download progress of an image pull.
type PullProgress struct{ Done, Total int64 } // compressed bytes; Total covers only layers whose download has started

func (p PullProgress) String() string {
	const mib = 1 << 20
	if p.Total == 0 {
		return ""
	}
	return fmt.Sprintf("%d of %d MiB", p.Done/mib, (p.Total+mib-1)/mib)
}

// Pull pulls an image from a registry and reports progress to onProgress. The auth argument is the
// value of the X-Registry-Auth header, or "" for an anonymous pull. Pull fails if the pull
// stalls; see PullWatchdog.
func (c *Client) Pull(ctx context.Context, reference, auth string, onProgress func(PullProgress)) error {
	query := url.Values{"fromImage": {reference}}
	if !strings.Contains(reference, "@") && !strings.Contains(reference[strings.LastIndexByte(reference, '/')+1:], ":") {
		query.Set("tag", "latest") // without a tag, the runtime pulls all tags
	}
	timeout := PullStallTimeout
	if c.version.Kind == "podman" { // some versions send nothing until the pull is complete
		timeout = PullSilenceTimeout
	}
	ctx, watchdog := NewPullWatchdog(ctx, timeout)
	resp, err := c.sendWithAuth(ctx, auth, http.MethodPost, "/images/create", query)
	if err != nil {
		return watchdog.Finish(err)
	}
	defer resp.Close()
	return watchdog.Finish(readPullProgress(resp, watchdog, onProgress))
}

// sendWithAuth sends a request for which the runtime contacts a registry. The auth argument holds
// the registry credentials, if any.
func (c *Client) sendWithAuth(ctx context.Context, auth, method, path string, query url.Values) (io.ReadCloser, error) {
	r, err := c.newRequest(ctx, method, path, query, nil)
	if err != nil {
		return nil, err
	}
	if auth != "" {
		r.Header.Set("X-Registry-Auth", auth)
	}
	return c.do(r)
}

// Limits of the progress stream of a pull, which repeats text from the registry.
const (
	maxPullMessageBytes = 64 << 10
	maxPullLayers       = 1000
)

// layerProgress is the state of one layer of a pull.
type layerProgress struct {
	PullProgress
	downloading bool // the runtime is waiting for the registry, rather than for other layers or the disk
}

// readPullProgress reads the JSON message stream of a pull, and passes the combined progress of all
// layers to onProgress. An error message in the stream is returned as an *APIError.
func readPullProgress(resp io.Reader, watchdog *PullWatchdog, onProgress func(PullProgress)) error {
	limited := &io.LimitedReader{R: resp}
	lines, layers, last := json.NewDecoder(limited), map[string]layerProgress{}, PullProgress{}
	for {
		var line struct {
			ID, Status, Error string
			ProgressDetail    struct{ Current, Total int64 }
		}
		limited.N = maxPullMessageBytes
		err := lines.Decode(&line)
		switch {
		case err != nil && limited.N == 0, len(layers) > maxPullLayers:
			return &APIError{Status: http.StatusOK, Message: "the runtime's report of the pull is too large"}
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return markUnreachable(err)
		case line.Error != "":
			return &APIError{Status: http.StatusOK, Message: fmt.Sprintf("%.2000s", line.Error)}
		}
		before, known := layers[line.ID]
		var layer layerProgress
		switch line.Status {
		case "Waiting", "Already exists":
		case "Pulling fs layer", "Downloading":
			layer = layerProgress{PullProgress{line.ProgressDetail.Current, line.ProgressDetail.Total}, true}
		case "Download complete", "Extracting", "Pull complete":
			layer.PullProgress = PullProgress{before.Total, before.Total}
		default:
			continue
		}
		if known && layer == before && layer.downloading {
			continue // a repeated byte count is not progress
		}
		layers[line.ID] = layer
		sum, timeout := PullProgress{}, PullSilenceTimeout
		for _, l := range layers {
			sum.Done, sum.Total = sum.Done+l.Done, sum.Total+l.Total
			if l.downloading {
				timeout = PullStallTimeout
			}
		}
		watchdog.Extend(timeout)
		if sum != last || line.Status == "Extracting" {
			last = sum
			onProgress(sum)
		}
	}
}
