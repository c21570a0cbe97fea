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
	"time"

	"llmos/agent/exec/starterror"
)

// pullStallTimeout is how long a pull may go without progress after the first progress report. The
// runtime does not always detect a stalled registry connection.
const pullStallTimeout = 3 * time.Minute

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

// IsImageUpToDate reports whether the local image has the digest that the registry currently lists
// for reference. Podman does not support this query.
func (c *Client) IsImageUpToDate(ctx context.Context, reference, auth string) (bool, error) {
	resp, err := c.sendWithAuth(ctx, auth, http.MethodGet, "/distribution/"+reference+"/json", nil)
	if err != nil {
		return false, err
	}
	defer resp.Close()
	var remote struct{ Descriptor struct{ Digest string } }
	if err := json.NewDecoder(io.LimitReader(resp, maxResponseBytes)).Decode(&remote); err != nil {
		return false, markUnreachable(err)
	}
	var local struct{ RepoDigests []string }
	err = c.get(ctx, "/images/"+reference+"/json", nil, &local)
	return slices.ContainsFunc(local.RepoDigests, func(d string) bool { return strings.HasSuffix(d, "@"+remote.Descriptor.Digest) }), err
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
// value of the X-Registry-Auth header, or "" for an anonymous pull.
func (c *Client) Pull(ctx context.Context, reference, auth string, onProgress func(PullProgress)) error {
	query := url.Values{"fromImage": {reference}}
	if !strings.Contains(reference, "@") && !strings.Contains(reference[strings.LastIndexByte(reference, '/')+1:], ":") {
		query.Set("tag", "latest") // without a tag, the runtime pulls all tags
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	resp, err := c.sendWithAuth(ctx, auth, http.MethodPost, "/images/create", query)
	if err != nil {
		return err
	}
	defer resp.Close()
	idle := time.AfterFunc(pullStallTimeout, func() { cancel(errPullStalled) })
	idle.Stop() // the first progress report starts the timer
	defer idle.Stop()
	err = readPullProgress(resp, func(p PullProgress) { idle.Reset(pullStallTimeout); onProgress(p) })
	if context.Cause(ctx) == errPullStalled {
		return errPullStalled
	}
	return err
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

var errPullStalled = starterror.Wrap(starterror.Registry, true, fmt.Errorf("the image pull has made no progress for %s", pullStallTimeout))

// readPullProgress reads the JSON message stream of a pull, and passes the combined progress of all
// layers to onProgress. An error message in the stream is returned as an *APIError.
func readPullProgress(resp io.Reader, onProgress func(PullProgress)) error {
	lines, parts, last := json.NewDecoder(resp), map[string]PullProgress{}, PullProgress{}
	for {
		var line struct {
			ID, Status, Error string
			ProgressDetail    struct{ Current, Total int64 }
		}
		err := lines.Decode(&line)
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return markUnreachable(err)
		case line.Error != "":
			return &APIError{Status: http.StatusOK, Message: line.Error}
		}
		switch part := parts[line.ID]; line.Status {
		case "Downloading":
			parts[line.ID] = PullProgress{line.ProgressDetail.Current, line.ProgressDetail.Total}
		case "Download complete", "Extracting", "Pull complete":
			parts[line.ID] = PullProgress{part.Total, part.Total}
		default:
			continue
		}
		var sum PullProgress
		for _, p := range parts {
			sum.Done, sum.Total = sum.Done+p.Done, sum.Total+p.Total
		}
		if sum != last || line.Status == "Extracting" {
			last = sum
			onProgress(sum)
		}
	}
}
