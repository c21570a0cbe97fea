package content

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// This file downloads one file over HTTP, or the objects under an S3 prefix as a directory. It
// limits sizes, redirects and retries, and verifies an optional checksum. It rejects link-local
// addresses, where cloud metadata services expose machine credentials.

const (
	maxRedirects          = 10
	maxDownloadAttempts   = 5 // per file; each attempt resumes the previous one
	downloadRetryDelay    = time.Second
	responseHeaderTimeout = 30 * time.Second
	dialTimeout           = 10 * time.Second
	maxBucketObjects      = 1_000_000
	defaultDownloadName   = "download" // used if the URL has no file name
)

// downloadRequest describes a download and its limits.
type downloadRequest struct {
	URL      string
	SHA256   []byte // expected checksum of a single file; empty skips the check
	maxBytes int64  // limit on the total size of all files
	// Also reject this host's addresses, so that the caller cannot reach local services.
	externalOnly bool
	// onProgress, if not nil, is called with the bytes downloaded and the total size, which is 0 if
	// unknown.
	onProgress func(bytes, total int64)
}

// download downloads r.URL into destDir and returns the name of the new file or directory. Errors
// that the user can fix wrap a *fault.Error.
func download(ctx context.Context, r downloadRequest, destDir string) (name string, err error) {
	u, err := url.Parse(r.URL)
	if err != nil || u.Host == "" {
		return "", invalidArgumentError("%q is no address", r.URL).Hint("write such as https://host/file or s3://bucket/prefix")
	}
	if len(r.SHA256) != 0 && len(r.SHA256) != sha256.Size {
		return "", invalidArgumentError("a SHA-256 has %d bytes, not %d", sha256.Size, len(r.SHA256))
	}
	switch u.Scheme {
	case "http", "https":
		return r.downloadHTTP(ctx, u, destDir)
	case "s3":
		if len(r.SHA256) > 0 {
			return "", invalidArgumentError("a sum can be checked of one file, and %s names objects", redactURL(r.URL)).Hint("leave --sha256 out")
		}
		return r.downloadS3(ctx, u, destDir)
	}
	return "", invalidArgumentError("%s cannot be fetched by %s", redactURL(r.URL), u.Scheme).Hint("http, https and s3 can")
}

// redactURL returns address without its user info, query and fragment, which may contain secrets.
func redactURL(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return "the address"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

func invalidArgumentError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// downloadClients follow up to maxRedirects redirects, but never from HTTPS to HTTP. Both clients
// reject link-local addresses, and the second also rejects this host's addresses.
var downloadClients = [...]*http.Client{
	newDownloadClient(newGuardedTransport(rejectLinkLocalAddr, http.ProxyFromEnvironment)),
	newDownloadClient(newGuardedTransport(rejectOwnHostAddr, http.ProxyFromEnvironment)),
}

func newDownloadClient(transport http.RoundTripper) *http.Client {
	return &http.Client{
		Transport: transport,
		CheckRedirect: func(next *http.Request, before []*http.Request) error {
			if len(before) >= maxRedirects {
				return fmt.Errorf("it was sent on %d times", maxRedirects)
			}
			if before[0].URL.Scheme == "https" && next.URL.Scheme != "https" {
				return errors.New("it was sent on to an address without TLS")
			}
			return nil
		},
	}
}

func (r downloadRequest) httpClient() *http.Client {
	if r.externalOnly {
		return downloadClients[1]
	}
	return downloadClients[0]
}

// downloadHTTP downloads one file over HTTP and returns its name.
func (r downloadRequest) downloadHTTP(ctx context.Context, u *url.URL, destDir string) (string, error) {
	name := path.Base(u.Path)
	if name == "." || name == "/" || name == ".." {
		name = defaultDownloadName
	}
	out, err := os.OpenFile(filepath.Join(destDir, name), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return "", err
	}
	defer out.Close()
	if err := downloadWithResume(ctx, out, r.maxBytes, r.openHTTPRange, r.onProgress); err != nil {
		return "", fmt.Errorf("fetch %s: %w", redactURL(r.URL), err)
	}
	if len(r.SHA256) == 0 {
		return name, nil
	}
	sum := sha256.New()
	if _, err := out.Seek(0, io.SeekStart); err != nil {
		return "", err
	}
	if _, err := io.Copy(sum, out); err != nil {
		return "", err
	}
	if got := sum.Sum(nil); string(got) != string(r.SHA256) {
		return "", invalidArgumentError("the SHA-256 of %s is %x, not %x", redactURL(r.URL), got, r.SHA256).Hint("the file is another one, or was damaged on its way")
	}
	return name, nil
}

// openHTTPRange requests the file starting at offset from. If the file no longer matches validator,
// the response starts at offset 0.
func (r downloadRequest) openHTTPRange(ctx context.Context, from int64, validator string) (*rangeResponse, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.URL, nil)
	if err != nil {
		return nil, err
	}
	if from > 0 {
		req.Header.Set("Range", fmt.Sprintf("bytes=%d-", from))
		req.Header.Set("If-Range", validator)
	}
	resp, err := r.httpClient().Do(req)
	if no := blockedAddrError(""); errors.As(err, &no) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "%s", no).Hint("fetch it yourself, and push the file")
	}
	if err != nil {
		var urlErr *url.Error
		if errors.As(err, &urlErr) {
			err = urlErr.Err // drop the URL, which may contain a secret
		}
		return nil, retryableError{fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%w", err).Hint("the node must reach it, not you")}
	}
	p := &rangeResponse{body: resp.Body, validator: ifRangeValidator(resp.Header)}
	switch {
	case resp.StatusCode == http.StatusOK: // the whole file, even if a range was requested
	case resp.StatusCode == http.StatusPartialContent && strings.HasPrefix(resp.Header.Get("Content-Range"), fmt.Sprintf("bytes %d-", from)) && (p.validator == "" || p.validator == validator):
		p.offset, p.validator = from, validator
	case from > 0 && resp.StatusCode < http.StatusInternalServerError:
		// the server mishandled the range, or the file has shrunk
		resp.Body.Close()
		return r.openHTTPRange(ctx, 0, "")
	default:
		resp.Body.Close()
		err := invalidArgumentError("it answers %s", resp.Status).Hint("try the address in a browser")
		if resp.StatusCode >= http.StatusInternalServerError {
			return nil, retryableError{err}
		}
		return nil, err
	}
	if resp.ContentLength >= 0 {
		p.total = p.offset + resp.ContentLength
	}
	return p, nil
}

func tooLargeError(size, limit int64) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "it has %d bytes or more, and the node has room for %d", size, limit).
		Hint("llmos data rm makes room")
}

// progressReader is an io.Reader that reports the number of bytes read.
type progressReader struct {
	r                io.Reader
	bytesRead, total int64
	onProgress       func(bytes, total int64)
}

func (t *progressReader) Read(b []byte) (int, error) {
	n, err := t.r.Read(b)
	t.bytesRead += int64(n)
	if t.onProgress != nil && n > 0 {
		t.onProgress(t.bytesRead, t.total)
	}
	return n, err
}
