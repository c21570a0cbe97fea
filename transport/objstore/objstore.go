// Package objstore stores objects outside the cluster, in a shared directory or an S3-compatible
// bucket. An object is a named byte sequence that is written whole and can be read by range. The
// package does not encrypt or expire objects, and adds no retries beyond the S3 client's.
package objstore

import (
	"context"
	"errors"
	"io"
	"iter"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Object limits. All are within the limits of S3.
const (
	maxNameBytes        = 900     // S3 allows 1,024 bytes, including the store's prefix
	maxNameSegmentBytes = 200     // length between two slashes; file systems allow 255
	maxObjectBytes      = 5 << 40 // size limit for one object
)

// ErrNotFound means that the object does not exist.
var ErrNotFound = errors.New("the object does not exist")

// ErrForbidden is wrapped by errors for operations that the credentials do not permit.
var ErrForbidden = errors.New("access denied")

// ErrNoCredentials is wrapped in addition to ErrForbidden if the request was anonymous because this
// host has no credentials.
var ErrNoCredentials = errors.New("the node has no S3 credentials in the agent's environment, in ~/.aws or from an IAM role")

// Store is a set of named objects. All methods are safe for concurrent use, including by processes
// on different hosts.
//
// A name consists of segments separated by slashes. A segment contains letters, digits and the
// characters "._-=@+", and must not start with a dot. A name must not be a parent path of another
// name: if "a/b" exists, "a" must not.
type Store interface {
	// Put creates or replaces an object with exactly size bytes from data. Readers see either the
	// complete old object or the complete new object. After an error, either version may be stored.
	Put(ctx context.Context, name string, data io.Reader, size int64) error
	// Get reads up to length bytes starting at offset. A negative length reads to the end of the
	// object. Get returns ErrNotFound if the object does not exist. The caller must close the
	// reader.
	Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error)
	// List yields the objects whose names start with prefix, in any order. Some services, such
	// as S3 directory buckets, do not sort their listings. The iteration stops after an error.
	// Concurrent writes and deletions may or may not be visible.
	List(ctx context.Context, prefix string) iter.Seq2[ObjectInfo, error]
	// Delete removes an object. Deleting an object that does not exist is not an error.
	Delete(ctx context.Context, name string) error
}

// ObjectInfo describes an object in a listing.
type ObjectInfo struct {
	Name     string
	Bytes    int64
	Modified time.Time // according to the storage system's clock
}

const locationHint = "use an absolute directory path, or s3://BUCKET/PREFIX?endpoint=https://HOST:PORT"

// Open returns the store at location. The location is either an absolute directory path, which is
// created if necessary, or a URL of the form
//
//	s3://bucket/prefix?endpoint=https://host:port&region=eu-west-1
//
// The default endpoint comes from AWS_ENDPOINT_URL, or is Amazon S3. Credentials come from the
// standard environment variables (AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_SESSION_TOKEN),
// ~/.aws or the host's IAM role. Open does not contact the service. Errors are faults.
func Open(location string) (Store, error) {
	if filepath.IsAbs(location) {
		return openDirStore(location)
	}
	u, err := url.Parse(location)
	if err != nil || u.Scheme != "s3" {
		return nil, invalidArgumentError("invalid storage location %q", location).Hint(locationHint)
	}
	return openS3Store(u, nil)
}

// OpenExisting is like Open, but a directory must exist. A missing directory often means that a network
// file system is not mounted.
func OpenExisting(location string) (Store, error) {
	if filepath.IsAbs(location) {
		if _, err := os.Stat(location); err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot use the store's directory: %w", err).Hint("create the directory, or mount its file system")
		}
	}
	return Open(location)
}

func invalidArgumentError(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// validateName returns an error if name is not a valid object name.
func validateName(name string) error {
	if len(name) > maxNameBytes {
		return invalidArgumentError("the object name is %d bytes long; the limit is %d", len(name), maxNameBytes)
	}
	for part := range strings.SplitSeq(name, "/") {
		if part == "" || part[0] == '.' || len(part) > maxNameSegmentBytes || strings.IndexFunc(part, isInvalidNameRune) >= 0 {
			return invalidArgumentError("invalid object name %q", name)
		}
	}
	return nil
}

func isInvalidNameRune(r rune) bool {
	return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && (r < '0' || r > '9') && !strings.ContainsRune("._-=@+", r)
}

// validatePut returns an error if the name or size of a new object is invalid.
func validatePut(name string, size int64) error {
	if size < 0 || size > maxObjectBytes {
		return invalidArgumentError("object %s has the invalid size %d: must be from 0 to %d bytes", name, size, int64(maxObjectBytes))
	}
	return validateName(name)
}
