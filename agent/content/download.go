package content

import (
	"cmp"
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
	"sync"
	"sync/atomic"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

// This file downloads one file over HTTP, or the objects under an S3 prefix as a directory. It
// limits sizes, redirects and retries, and verifies an optional checksum. It rejects link-local
// addresses, where cloud metadata services expose machine credentials.

const (
	maxRedirects        = 10
	dialTimeout         = 10 * time.Second
	maxBucketObjects    = 1_000_000
	defaultDownloadName = "download" // used if the URL has no file name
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
	retrier    *retrier // nil selects the default timing

	hubEndpoint, hubToken string // for an hf:// URL; both are optional
	// transport, if not nil, replaces the transport that externalOnly selects.
	transport http.RoundTripper
	// explainStatus, if not nil, may return a specific error for a response that is not a success.
	explainStatus func(*http.Response) error
}

// download downloads r.URL into destDir and returns the name of the new file or directory. Errors
// that the user can fix wrap a *fault.Error.
func download(ctx context.Context, r downloadRequest, destDir string) (name string, err error) {
	if r.retrier == nil {
		r.retrier = newRetrier()
	}
	if objstore.IsExternalAddress(r.URL) {
		return r.downloadS3(ctx, destDir)
	}
	u, err := url.Parse(r.URL)
	if err != nil || u.Host == "" {
		return "", invalidArgumentError("invalid URL %q", r.URL).Hint("use a URL such as https://host/file or s3://bucket/prefix")
	}
	if len(r.SHA256) != 0 && len(r.SHA256) != sha256.Size {
		return "", invalidArgumentError("a SHA-256 checksum must be %d bytes long, not %d", sha256.Size, len(r.SHA256))
	}
	if u.Scheme == "http" || u.Scheme == "https" {
		return r.downloadHTTP(ctx, u, destDir)
	}
	return "", invalidArgumentError("cannot download %s: unsupported URL scheme %s", redactURL(r.URL), u.Scheme).Hint("use an http, https, s3 or hf URL")
}

// redactURL returns address without its user info, query and fragment, which may contain secrets.
func redactURL(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return "the URL"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}

func invalidArgumentError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// Both transports reject link-local addresses. externalTransport also rejects this host's addresses.
var (
	operatorTransport = newGuardedTransport(rejectLinkLocalAddr, http.ProxyFromEnvironment)
	externalTransport = newGuardedTransport(rejectOwnHostAddr, http.ProxyFromEnvironment)
)

// redirectError explains why a redirect is not followed.
type redirectError string

func (e redirectError) Error() string { return string(e) }

// newDownloadClient returns a client that follows up to maxRedirects redirects, but never from
// HTTPS to HTTP.
func newDownloadClient(transport http.RoundTripper) *http.Client {
	return &http.Client{
		Transport: transport,
		CheckRedirect: func(next *http.Request, before []*http.Request) error {
			if len(before) >= maxRedirects {
				return redirectError(fmt.Sprintf("stopped after %d redirects", maxRedirects))
			}
			if before[0].URL.Scheme == "https" && next.URL.Scheme != "https" {
				return redirectError("the server redirected an HTTPS request to an unencrypted URL")
			}
			return nil
		},
	}
}

func (r downloadRequest) httpClient() *http.Client {
	return newDownloadClient(r.retrier.watch(cmp.Or(r.transport, selectTransport(r.externalOnly))))
}

func selectTransport(externalOnly bool) http.RoundTripper {
	if externalOnly {
		return externalTransport
	}
	return operatorTransport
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
	file := &fileDownload{out: out, maxBytes: r.maxBytes, open: r.openHTTPRange, onProgress: r.onProgress}
	if err := file.run(ctx, r.retrier); err != nil {
		return "", fmt.Errorf("cannot download %s: %w", redactURL(r.URL), err)
	}
	if len(r.SHA256) == 0 {
		return name, nil
	}
	sum := sha256.New()
	if _, err := io.Copy(sum, io.NewSectionReader(out, 0, file.have)); err != nil {
		return "", err
	}
	if got := sum.Sum(nil); string(got) != string(r.SHA256) {
		return "", invalidArgumentError("the SHA-256 checksum of %s is %x, but %x was expected", redactURL(r.URL), got, r.SHA256).Hint("check the URL and the checksum; if both are correct, the file was corrupted in transit")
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
	resp, err := r.send(req)
	if err != nil {
		return nil, err
	}
	switch status := resp.StatusCode; {
	case status == http.StatusOK: // the whole file, even if a range was requested
		return wholeResponse(resp.Body, resp.ContentLength, ifRangeValidator(resp.Header)), nil
	case status == http.StatusPartialContent && from == 0:
		return partialResponse(resp.Body, resp.Header.Get("Content-Range"), ifRangeValidator(resp.Header))
	case status == http.StatusPartialContent && !contradictsValidator(resp.Header, validator):
		return partialResponse(resp.Body, resp.Header.Get("Content-Range"), validator)
	}
	resp.Body.Close()
	err = invalidArgumentError("the server responded with %s", resp.Status).Hint("check that the URL works, for example in a browser")
	switch contentRange := resp.Header.Get("Content-Range"); {
	case objstore.IsTransientStatus(resp.StatusCode):
		return nil, retryableError{err, retryAfter(resp.Header)}
	case from == 0:
		return nil, err
	case resp.StatusCode == http.StatusRequestedRangeNotSatisfiable && contentRange == fmt.Sprintf("bytes */%d", from) && !contradictsValidator(resp.Header, validator):
		return nil, errPastEnd
	}
	return nil, fmt.Errorf("%w: the status is %s", errBadRange, resp.Status)
}

// send sends a request, and classifies the errors that are the same for every kind of request.
func (r downloadRequest) send(req *http.Request) (*http.Response, error) {
	resp, err := r.httpClient().Do(req)
	if no := blockedAddrError(""); errors.As(err, &no) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "%s", no).Hint("download the file yourself, and upload it with llmos data push")
	}
	if err != nil {
		var urlErr *url.Error
		if errors.As(err, &urlErr) {
			err = urlErr.Err // drop the URL, which may contain a secret
		}
		return nil, retryableError{error: fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "%w", err).Hint("a node downloads the file, not your machine; check that the node can reach the URL")}
	}
	if r.explainStatus != nil {
		if err := r.explainStatus(resp); err != nil {
			resp.Body.Close()
			return nil, err
		}
	}
	return resp, nil
}

// downloadInParallel calls downloadFile for each of count files, and reports the combined progress.
// The first error stops all downloads.
func (r downloadRequest) downloadInParallel(ctx context.Context, count int, totalBytes int64, downloadFile func(ctx context.Context, i int, onProgress func(have, total int64)) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var mu sync.Mutex
	var next atomic.Int64
	var workers sync.WaitGroup
	downloaded := int64(0)
	for range min(maxConcurrentObjects, count) {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < count && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				last := int64(0)
				err := downloadFile(ctx, i, func(have, _ int64) {
					mu.Lock()
					defer mu.Unlock()
					downloaded, last = downloaded+have-last, have
					if r.onProgress != nil {
						r.onProgress(downloaded, totalBytes)
					}
				})
				if err != nil {
					cancel(err)
				}
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}

func tooLargeError(size, limit int64) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "the download is at least %d bytes, but the node has space for only %d bytes", size, limit).
		Hint("to free space, delete unused artifacts with llmos data rm")
}

// progressReader is an io.Reader that reports the number of bytes read.
type progressReader struct {
	r                io.Reader
	bytesRead, total int64
	onProgress       func(bytes, total int64)
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.r.Read(b)
	r.bytesRead += int64(n)
	if r.onProgress != nil && n > 0 {
		r.onProgress(r.bytesRead, r.total)
	}
	return n, err
}
