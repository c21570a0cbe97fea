package objstore

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"iter"
	"net/http"
	"net/url"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/s3utils"
)

const (
	maxS3Retries = 5 // per request, with the S3 client's backoff
	// maxSinglePutBytes is the size of the largest object that is sent in one request. Services accept
	// about 5 GiB.
	maxSinglePutBytes = 4 << 30
	// maxBufferedPutBytes replaces maxSinglePutBytes for data that can be read only once. The S3 client
	// holds such a request in memory to compute the checksum.
	maxBufferedPutBytes = 32 << 20
)

// s3Store stores objects under a prefix in an S3 bucket.
type s3Store struct {
	s3Client
	prefix string // empty or ending with a slash
}

// openS3Store returns the store at u. A nil transport selects the default of the S3 client.
func openS3Store(u *url.URL, transport http.RoundTripper) (Store, error) {
	prefix := strings.Trim(u.Path, "/")
	if prefix != "" {
		if err := validateName(prefix); err != nil {
			return nil, err
		}
		prefix += "/"
	}
	if u.Host == "" {
		return nil, invalidArgumentError("invalid storage location %q: the bucket name is missing", u).Hint(locationHint)
	}
	query := u.Query()
	for key := range query {
		if key != "endpoint" && key != "region" {
			return nil, invalidArgumentError("%s has the unknown option %s", u, key).Hint("the options are endpoint and region")
		}
	}
	opts := minio.Options{MaxRetries: maxS3Retries, TrailingHeaders: s3utils.IsS3ExpressBucket(u.Host), Transport: transport}
	client, err := newS3Client(ExternalAddress{Bucket: u.Host, endpoint: query.Get("endpoint"), region: query.Get("region")}, opts)
	if err != nil {
		return nil, err
	}
	return &s3Store{client, prefix}, nil
}

// Put uploads an object. S3 makes the object visible only when the upload is complete.
//
// Every request has a checksum, because the signature does not cover the body over HTTPS. Content-MD5
// satisfies Object Lock and is the checksum that S3-compatible services have in common. Only S3
// directory buckets do not support Content-MD5.
//
// Put avoids multipart uploads, because the parts of an upload stay in the bucket if the process dies.
func (s *s3Store) Put(ctx context.Context, name string, data io.Reader, size int64) error {
	if err := validatePut(name, size); err != nil {
		return err
	}
	opts := minio.PutObjectOptions{ContentType: "application/octet-stream", DisableMultipart: size <= singlePutLimit(data)}
	if s3utils.IsS3ExpressBucket(s.name) {
		opts.Checksum = minio.ChecksumCRC32C
	} else {
		opts.SendContentMd5 = true
	}
	if !opts.DisableMultipart {
		// The S3 client aborts its own upload after an error. This call aborts the uploads of a process
		// that died. The error is ignored, because the credentials may not permit listing uploads.
		_ = s.core.RemoveIncompleteUpload(ctx, s.name, s.prefix+name)
	}
	_, err := s.core.Client.PutObject(ctx, s.name, s.prefix+name, data, size, opts)
	return s.wrapError("write object "+name, err)
}

// singlePutLimit returns the largest size at which Put sends data in one request.
func singlePutLimit(data io.Reader) int64 {
	_, canReadAt := data.(io.ReaderAt)
	_, canSeek := data.(io.Seeker)
	if canReadAt && canSeek {
		return maxSinglePutBytes
	}
	return maxBufferedPutBytes
}

// Get requests a byte range. A range that starts at or after the end of the object yields no data,
// as with a file.
func (s *s3Store) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	if err := validateName(name); err != nil {
		return nil, err
	}
	var opts minio.GetObjectOptions
	offset = max(offset, 0)
	last := int64(0) // 0 means the end of the object
	if length >= 0 {
		last = offset + max(length, 1) - 1
	}
	switch {
	case length >= 0 && last == 0:
		opts.Set("Range", "bytes=0-0") // SetRange cannot express this range.
	case offset > 0 || last > 0:
		if err := opts.SetRange(offset, last); err != nil {
			return nil, fmt.Errorf("read object %s: %w", name, err)
		}
	}
	body, _, _, err := s.core.GetObject(ctx, s.name, s.prefix+name, opts)
	if minio.ToErrorResponse(err).StatusCode == http.StatusRequestedRangeNotSatisfiable {
		return io.NopCloser(bytes.NewReader(nil)), nil
	}
	if err != nil {
		return nil, s.wrapError("read object "+name, err)
	}
	if length == 0 {
		return io.NopCloser(bytes.NewReader(nil)), body.Close()
	}
	return body, nil
}

// List fetches pages of the listing as the caller iterates.
func (s *s3Store) List(ctx context.Context, prefix string) iter.Seq2[ObjectInfo, error] {
	return func(yield func(ObjectInfo, error) bool) {
		for o := range s.core.ListObjectsIter(ctx, s.name, minio.ListObjectsOptions{Prefix: s.prefix + prefix, Recursive: true}) {
			if o.Err != nil {
				yield(ObjectInfo{}, s.wrapError("list objects", o.Err))
				return
			}
			name := strings.TrimPrefix(o.Key, s.prefix)
			if validateName(name) != nil {
				continue // The object was not written by a Store.
			}
			if !yield(ObjectInfo{Name: name, Bytes: o.Size, Modified: o.LastModified}, nil) {
				return
			}
		}
		if err := ctx.Err(); err != nil { // The S3 client ends a canceled listing without an error.
			yield(ObjectInfo{}, err)
		}
	}
}

// Delete removes an object. S3 does not report whether the object existed.
func (s *s3Store) Delete(ctx context.Context, name string) error {
	if err := validateName(name); err != nil {
		return err
	}
	return s.wrapError("delete object "+name, s.core.RemoveObject(ctx, s.name, s.prefix+name, minio.RemoveObjectOptions{}))
}
