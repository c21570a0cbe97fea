package docker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
)

// The Docker Engine API version that this package prefers, and the oldest supported minor version.
const (
	versionMajor    = 1
	versionMinor    = 44
	minVersionMinor = 40
)

const maxResponseBytes = 4 << 20 // size limit for non-streaming responses

// APIError is an error response from the container runtime.
type APIError struct {
	Status  int // HTTP status code
	Message string
}

func (e *APIError) Error() string { return e.Message }

// IsNotFound reports whether err is the runtime's response for an object that does not exist.
func IsNotFound(err error) bool { return hasStatus(err, http.StatusNotFound) }

// IsConflict reports whether the runtime rejected a request because of the object's current state.
// For example, the container is not running or is already running.
func IsConflict(err error) bool {
	return hasStatus(err, http.StatusConflict) || hasStatus(err, http.StatusNotModified)
}

func hasStatus(err error, status int) bool {
	var e *APIError
	return errors.As(err, &e) && e.Status == status
}

// Client is an API client for one container runtime. It is safe for concurrent use.
type Client struct {
	socket  string
	prefix  string // URL path prefix with the API version, such as /v1.44
	http    *http.Client
	hasInit bool
	version RuntimeVersion
}

// RuntimeVersion identifies a container runtime.
type RuntimeVersion struct {
	Kind    string // "docker" or "podman"
	Version string
	API     string // newest Docker Engine API version that the runtime supports
}

// isPodmanAtLeast reports whether the runtime is Podman of the given version or newer.
func (v RuntimeVersion) isPodmanAtLeast(wantMajor, wantMinor int) bool {
	var major, minor int
	_, err := fmt.Sscanf(v.Version, "%d.%d", &major, &minor)
	return v.Kind == "podman" && err == nil && (major > wantMajor || major == wantMajor && minor >= wantMinor)
}

// Version returns the kind and version of the runtime.
func (c *Client) Version() RuntimeVersion { return c.version }

// HasInit reports whether the runtime has an init program to run as PID 1 of a container.
func (c *Client) HasInit() bool { return c.hasInit }

// Dial connects to the runtime at socket and negotiates the API version.
func Dial(ctx context.Context, socket string) (*Client, error) { return DialCached(ctx, socket, "") }

// DialCached is like Dial, but caches the runtime's version information in file. An empty file name
// disables the cache.
func DialCached(ctx context.Context, socket, file string) (*Client, error) {
	c := &Client{socket: socket}
	c.http = &http.Client{Transport: &http.Transport{DisableCompression: true, MaxIdleConns: 2,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return c.dial(ctx) }}}
	resp, err := c.ping(ctx)
	if err != nil {
		return nil, fmt.Errorf("the container runtime at %s is not responding: %w", socket, err)
	}
	info := versionInfo{RuntimeVersion: parsePodmanPing(resp)}
	if info.RuntimeVersion.Kind == "" {
		if info, err = c.cachedVersion(ctx, resp, file); err != nil {
			return nil, fmt.Errorf("the container runtime at %s is not responding: %w", socket, err)
		}
	}
	c.version, c.hasInit = info.RuntimeVersion, info.Init
	minor, err := negotiateAPIVersion(c.version.API, info.Least)
	if err != nil {
		return nil, fmt.Errorf("cannot use the container runtime at %s: %w", socket, err)
	}
	c.prefix = fmt.Sprintf("/v%d.%d", versionMajor, minor)
	return c, nil
}

// ping calls the /_ping endpoint and returns the response headers, which identify the runtime.
func (c *Client) ping(ctx context.Context) (http.Header, error) {
	r, err := c.newRequest(ctx, http.MethodGet, "/_ping", nil, nil)
	if err != nil {
		return nil, err
	}
	resp, err := c.http.Do(r)
	if err != nil {
		return nil, markUnreachable(err)
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxResponseBytes)) // drain the body so that the connection can be reused
	return resp.Header, markUnreachable(err)
}

// parsePodmanPing returns Podman's version from the headers of a ping response, or the zero value
// if the runtime is not Podman. This avoids Podman's /version endpoint, which searches the host's
// package databases and takes a second or more.
func parsePodmanPing(ping http.Header) RuntimeVersion {
	version := ping.Get("Libpod-API-Version")
	if version == "" || ping.Get("API-Version") == "" {
		return RuntimeVersion{}
	}
	return RuntimeVersion{Kind: "podman", Version: version, API: ping.Get("API-Version")}
}

// negotiateAPIVersion returns the minor API version to use: versionMinor, clamped to the range that
// the runtime supports.
func negotiateAPIVersion(newest, oldest string) (int, error) {
	high, err := parseMinorVersion(newest)
	if err != nil {
		return 0, err
	}
	low, err := parseMinorVersion(oldest)
	if err != nil {
		low = 0 // old Podman versions report no minimum
	}
	if high < minVersionMinor {
		return 0, fmt.Errorf("the runtime's API version is %s, but %d.%d or later is required", newest, versionMajor, minVersionMinor)
	}
	return max(min(versionMinor, high), low), nil
}

func parseMinorVersion(version string) (int, error) {
	major, minor, found := strings.Cut(version, ".")
	n, err := strconv.Atoi(minor)
	if !found || major != strconv.Itoa(versionMajor) || err != nil {
		return 0, fmt.Errorf("unsupported API version %q", version)
	}
	return n, nil
}

// Close closes idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

func (c *Client) dial(ctx context.Context) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "unix", c.socket)
}

func (c *Client) get(ctx context.Context, path string, query url.Values, dst any) error {
	return c.callJSON(ctx, http.MethodGet, path, query, nil, dst)
}

func (c *Client) post(ctx context.Context, path string, query url.Values, body, dst any) error {
	return c.callJSON(ctx, http.MethodPost, path, query, body, dst)
}

// callJSON sends a request and decodes the JSON response into dst. If dst is nil, the response is
// discarded.
func (c *Client) callJSON(ctx context.Context, method, path string, query url.Values, body, dst any) error {
	resp, err := c.send(ctx, method, path, query, body)
	if err != nil {
		return err
	}
	defer resp.Close()
	data, err := io.ReadAll(io.LimitReader(resp, maxResponseBytes))
	if err != nil || dst == nil {
		return markUnreachable(err)
	}
	if err := json.Unmarshal(data, dst); err != nil {
		return fmt.Errorf("cannot parse the container runtime's response to %s %s: %w", method, path, err)
	}
	return nil
}

// send sends a request and returns the body of a successful response.
func (c *Client) send(ctx context.Context, method, path string, query url.Values, body any) (io.ReadCloser, error) {
	r, err := c.newRequest(ctx, method, path, query, body)
	if err != nil {
		return nil, err
	}
	return c.do(r)
}

func (c *Client) do(r *http.Request) (io.ReadCloser, error) {
	resp, err := c.http.Do(r)
	if err != nil {
		if wrapped, ok := errors.AsType[*url.Error](err); ok {
			err = wrapped.Err // omit the URL, whose host is a placeholder
		}
		return nil, markUnreachable(err)
	}
	if resp.StatusCode >= 200 && resp.StatusCode < 300 {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	return nil, decodeAPIError(resp)
}

func (c *Client) newRequest(ctx context.Context, method, path string, query url.Values, body any) (*http.Request, error) {
	var content io.Reader
	if body != nil {
		data, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		content = bytes.NewReader(data)
	}
	address := "http://engine" + c.prefix + path
	if len(query) > 0 {
		address += "?" + query.Encode()
	}
	r, err := http.NewRequestWithContext(ctx, method, address, content)
	if err == nil && body != nil {
		r.Header.Set("Content-Type", "application/json")
	}
	return r, err
}

// decodeAPIError converts an error response to an *APIError.
func decodeAPIError(resp *http.Response) error {
	data, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	var info struct {
		Message string `json:"message"`
	}
	if json.Unmarshal(data, &info) != nil || info.Message == "" {
		info.Message = strings.TrimSpace(string(data))
	}
	if info.Message == "" {
		info.Message = resp.Status
	}
	return &APIError{Status: resp.StatusCode, Message: info.Message}
}
