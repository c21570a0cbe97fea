package objstore

import (
	"context"
	"errors"
	"io"
	"iter"
	"net/http"
	"strings"
	"time"

	"github.com/minio/minio-go/v7"
)

// maxExternalTries is the number of tries per request. The S3 client needs the second try to correct
// a bucket's region. The caller retries transient errors.
const maxExternalTries = 2

// ErrReplaced means that an object has changed since its ETag was read.
var ErrReplaced = errors.New("the object was replaced during the download")

// ExternalBucket is a read-only view of an S3 bucket that llmos does not manage. Keys may be
// arbitrary strings; the naming rules of Store do not apply.
type ExternalBucket struct{ s3Client }

// BucketObject describes an object in an ExternalBucket.
type BucketObject struct {
	Name     string
	Bytes    int64
	ETag     string // without quotes; empty if the service reports none
	Modified time.Time
}

// ObjectResponse is a response with all or part of an object.
type ObjectResponse struct {
	Body         io.ReadCloser
	Length       int64  // length of Body; -1 if unknown
	ContentRange string // the Content-Range header; empty if Body is the whole object
	ETag         string
}

// NewS3Transport returns the S3 client's default HTTP transport.
func NewS3Transport() (*http.Transport, error) { return minio.DefaultTransport(true) }

// OpenExternalBucket opens the bucket of an address. All requests go through roundTripper. They use
// this host's credentials unless the address is anonymous.
func OpenExternalBucket(a ExternalAddress, roundTripper http.RoundTripper) (*ExternalBucket, error) {
	client, err := newS3Client(a, minio.Options{Transport: &listingLimiter{next: roundTripper}, MaxRetries: maxExternalTries})
	if err != nil {
		return nil, err
	}
	return &ExternalBucket{client}, nil
}

// List yields the objects whose keys start with prefix, in any order. The iteration stops after an
// error.
func (b *ExternalBucket) List(ctx context.Context, prefix string) iter.Seq2[BucketObject, error] {
	return func(yield func(BucketObject, error) bool) {
		for o := range b.core.ListObjectsIter(ctx, b.name, minio.ListObjectsOptions{Prefix: prefix, Recursive: true}) {
			if o.Err != nil {
				yield(BucketObject{}, b.wrapError("list objects", o.Err))
				return
			}
			if !yield(BucketObject{o.Key, o.Size, bareETag(o.ETag), o.LastModified}, nil) {
				return
			}
		}
		if err := ctx.Err(); err != nil { // The S3 client ends a canceled listing without an error.
			yield(BucketObject{}, err)
		}
	}
}

// Stat describes one object. Unlike List, Stat needs only the permission to read that object.
func (b *ExternalBucket) Stat(ctx context.Context, key string) (BucketObject, error) {
	info, err := b.core.StatObject(ctx, b.name, key, minio.StatObjectOptions{})
	return BucketObject{key, max(info.Size, 0), bareETag(info.ETag), info.LastModified}, b.wrapError("read object "+key, err)
}

// Get requests the bytes [from, to) of an object. A negative to selects the rest of the object. The
// service may send a different range. If etag is not empty and does not match the object, Get
// returns ErrReplaced.
func (b *ExternalBucket) Get(ctx context.Context, key string, from, to int64, etag string) (*ObjectResponse, error) {
	var opts minio.GetObjectOptions
	var err error
	switch {
	case to >= 0:
		err = opts.SetRange(from, to-1)
	case from > 0:
		err = opts.SetRange(from, 0)
	}
	if etag != "" {
		err = errors.Join(err, opts.SetMatchETag(etag))
	}
	if err != nil {
		return nil, err
	}
	body, info, header, err := b.core.GetObject(ctx, b.name, key, opts)
	if minio.ToErrorResponse(err).StatusCode == http.StatusPreconditionFailed {
		return nil, ErrReplaced
	}
	if err != nil {
		return nil, b.wrapError("read object "+key, err)
	}
	got := bareETag(info.ETag)
	if etag != "" && got != "" && got != etag { // The service ignored If-Match.
		body.Close()
		return nil, ErrReplaced
	}
	return &ObjectResponse{body, info.Size, header.Get("Content-Range"), got}, nil
}

func bareETag(etag string) string { return strings.Trim(strings.TrimPrefix(etag, "W/"), `"`) }

// IsTransient reports whether err is an S3 error response that a later request may not get, such as
// throttling or an internal error.
func IsTransient(err error) bool {
	resp, ok := errors.AsType[minio.ErrorResponse](err)
	return ok && (IsTransientStatus(resp.StatusCode) || resp.Code == "RequestTimeout" || strings.HasPrefix(resp.Code, "SlowDown"))
}

// IsTransientStatus reports whether a later request may succeed after the given HTTP status.
func IsTransientStatus(status int) bool {
	return status == http.StatusRequestTimeout || status == http.StatusTooManyRequests ||
		status >= http.StatusInternalServerError && status != http.StatusNotImplemented
}
