package importer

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
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

// This file downloads one file over HTTP, or the objects under an S3 prefix as a directory. It
// limits sizes, redirects and retries, and verifies an optional checksum. It rejects link-local
// addresses, where cloud metadata services expose machine credentials.

const (
	maxRedirects        = 10
	dialTimeout         = 10 * time.Second
	idleConnTimeout     = time.Minute
	maxBucketObjects    = 1_000_000
	defaultDownloadName = "download" // used if the URL has no file name
)

// downloadRequest describes a download and its limits.
type downloadRequest struct {
	URL    string
	SHA256 []byte // expected checksum of a single file; empty skips the check
	// member is nil for a cluster operator. Other callers can use neither the cluster's addresses nor this
	// host's credentials.
	member *memberTransport
	// onProgress, if not nil, is called with the bytes downloaded and the total size, which is 0 if
	// unknown.
	onProgress func(bytes, total int64)
	retrier    *retrier
	streams    streamSlots   // shared by all files of the import
	dest       *chunk.Import // receives the files; nil while the URL is only resolved

	hubEndpoint, hubToken string // for an hf:// URL; both are optional
	// transport, if not nil, replaces the result of selectTransport.
	transport http.RoundTripper
	// explainStatus, if not nil, may return a specific error for a response that is not a success.
	explainStatus func(*http.Response) error
}

// into returns a copy of r that downloads into dest.
func (r downloadRequest) into(dest *chunk.Import) downloadRequest {
	r.dest = dest
	r.streams = make(streamSlots, maxImportStreams)
	return r
}

// download downloads r.URL into dest and returns the name of the new file or directory. Errors
// that the user can fix wrap a *fault.Error.
func (r downloadRequest) download(ctx context.Context, dest *chunk.Import) (name string, err error) {
	r = r.into(dest)
	if objstore.IsExternalAddress(r.URL) {
		return r.withS3Key(func(s s3Import, key string) (string, error) { return s.downloadKey(ctx, key) })
	}
	u, err := url.Parse(r.URL)
	if err != nil || u.Host == "" {
		return "", invalidArgumentError("invalid URL %q", r.URL).Hint("use a URL such as https://host/file or s3://bucket/prefix")
	}
	if len(r.SHA256) != 0 && len(r.SHA256) != sha256.Size {
		return "", invalidArgumentError("a SHA-256 checksum must be %d bytes long, not %d", sha256.Size, len(r.SHA256))
	}
	if u.Scheme == "http" || u.Scheme == "https" {
		return r.downloadHTTP(ctx, u)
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

// operatorTransport rejects only link-local addresses.
var operatorTransport = newGuardedTransport(rejectLinkLocalAddr, http.ProxyFromEnvironment)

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
	return newDownloadClient(r.retrier.watch(cmp.Or(r.transport, r.selectTransport())))
}

func (r downloadRequest) selectTransport() http.RoundTripper {
	if r.member != nil {
		return r.member
	}
	return operatorTransport
}

// downloadHTTP downloads one file over HTTP and returns its name.
func (r downloadRequest) downloadHTTP(ctx context.Context, u *url.URL) (string, error) {
	name := path.Base(u.Path)
	if name == "." || name == "/" || name == ".." {
		name = defaultDownloadName
	}
	file := &fileDownload{request: r, path: name, maxBytes: noSizeLimit, open: r.openHTTPRange, onProgress: r.onProgress}
	if err := file.run(ctx); err != nil {
		return "", fmt.Errorf("cannot download %s: %w", redactURL(r.URL), err)
	}
	if len(r.SHA256) == 0 {
		return name, nil
	}
	sum := sha256.New()
	if err := hashFile(sum, r.dest.Path(name)); err != nil {
		return "", err
	}
	if got := sum.Sum(nil); string(got) != string(r.SHA256) {
		return "", invalidArgumentError("the SHA-256 checksum of %s is %x, but %x was expected", redactURL(r.URL), got, r.SHA256).Hint("check the URL and the checksum; if both are correct, the file was corrupted in transit")
	}
	return name, nil
}

// hashFile writes the data of a file to sum.
func hashFile(sum io.Writer, name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(sum, f)
	return err
}

// openHTTPRange requests a range of the file. If the file no longer matches validator, the response
// is the whole file.
func (r downloadRequest) openHTTPRange(ctx context.Context, want byteRange, validator string) (*rangeResponse, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.URL, nil)
	if err != nil {
		return nil, err
	}
	if !want.isWholeFile() {
		header := fmt.Sprintf("bytes=%d-", want.from)
		if want.to != unknownSize {
			header += strconv.FormatInt(want.to-1, 10)
		}
		req.Header.Set("Range", header)
		req.Header.Set("If-Range", validator)
	}
	resp, err := r.send(req)
	if err != nil {
		return nil, err
	}
	switch status := resp.StatusCode; {
	case status == http.StatusOK: // the whole file, even if a range was requested
		p := wholeResponse(resp.Body, resp.ContentLength, ifRangeValidator(resp.Header))
		p.origin = r.httpOrigin(resp)
		return p, nil
	case status == http.StatusPartialContent && want.isWholeFile():
		return partialResponse(resp.Body, resp.Header.Get("Content-Range"), ifRangeValidator(resp.Header))
	case status == http.StatusPartialContent && !contradictsValidator(resp.Header, validator):
		return partialResponse(resp.Body, resp.Header.Get("Content-Range"), validator)
	}
	resp.Body.Close()
	err = invalidArgumentError("the server responded with %s", resp.Status).Hint("check that the URL works, for example in a browser")
	switch contentRange := resp.Header.Get("Content-Range"); {
	case objstore.IsTransientStatus(resp.StatusCode):
		return nil, retryableError{err, retryAfter(resp.Header)}
	case want.isWholeFile():
		return nil, err
	case resp.StatusCode == http.StatusRequestedRangeNotSatisfiable && contentRange == fmt.Sprintf("bytes */%d", want.from) && !contradictsValidator(resp.Header, validator):
		return nil, errPastEnd
	}
	return nil, fmt.Errorf("%w: the status is %s", errBadRange, resp.Status)
}

// httpOrigin identifies the file in a response, or returns "" if the response has no strong ETag. An
// ETag is unique only for one resource, so the origin includes the target of any redirects. The
// target's query is omitted, because it often holds a signature that changes with each request.
func (r downloadRequest) httpOrigin(resp *http.Response) string {
	tag := resp.Header.Get("ETag")
	if tag == "" || strings.HasPrefix(tag, "W/") {
		return ""
	}
	return fmt.Sprintf("http %q %q %q", r.URL, redactURL(resp.Request.URL.String()), tag)
}

// send sends a request, and classifies the errors that are the same for every kind of request.
func (r downloadRequest) send(req *http.Request) (*http.Response, error) {
	resp, err := r.httpClient().Do(req)
	if no := blockedAddrError(""); errors.As(err, &no) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "%s", no).Hint("download the file yourself, and upload it with llmos data push")
	}
	if err != nil {
		if urlErr, ok := errors.AsType[*url.Error](err); ok {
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

// planDownload takes the files that earlier imports have stored, and makes room for the others. It
// returns the indices of the files to download, and the size of the reused files.
func (r downloadRequest) planDownload(ctx context.Context, files []chunk.ImportFile) (missing []int, reusedBytes int64, err error) {
	reused, err := r.dest.Reuse(ctx, files)
	if err != nil {
		return nil, 0, describeNoSpace(err)
	}
	missingBytes := int64(0)
	for i, f := range files {
		if reused[i] {
			reusedBytes += f.Size
			continue
		}
		missing = append(missing, i)
		missingBytes = min(missingBytes+min(f.Size, noSizeLimit-1), noSizeLimit)
	}
	return missing, reusedBytes, describeNoSpace(r.dest.MakeRoom(missingBytes))
}

// downloadFiles calls downloadFile for each of the files that the store cannot supply, and reports
// the combined progress. The first error stops all downloads.
func (r downloadRequest) downloadFiles(ctx context.Context, files []chunk.ImportFile, totalBytes int64, downloadFile func(ctx context.Context, i int, onProgress func(have, total int64)) error) error {
	missing, downloaded, err := r.planDownload(ctx, files)
	if err != nil {
		return err
	}
	var mu sync.Mutex
	workers, workerCtx := errgroup.WithContext(ctx)
	workers.SetLimit(maxConcurrentObjects)
	for i := 0; i < len(missing) && workerCtx.Err() == nil; i++ {
		last := int64(0)
		onProgress := func(have, _ int64) {
			mu.Lock()
			defer mu.Unlock()
			downloaded += have - last
			last = have
			if r.onProgress != nil {
				r.onProgress(downloaded, totalBytes)
			}
		}
		workers.Go(func() error { return downloadFile(workerCtx, missing[i], onProgress) })
	}
	err = workers.Wait()
	return cmp.Or(context.Cause(ctx), err)
}

func isNoSpaceError(err error) bool {
	return errors.Is(err, chunk.ErrNoSpace) || errors.Is(err, syscall.ENOSPC)
}

// describeNoSpace converts the error of a full disk to a fault, so that the client tries another
// node. Other errors are returned unchanged.
func describeNoSpace(err error) error {
	if !isNoSpaceError(err) {
		return err
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "the download does not fit on the node: %v", err).
		Hint("to free space, delete unused artifacts with llmos data rm")
}
