// Package fakes3 runs an in-process S3 server for tests. The server is the implementation behind
// `rclone serve s3`. It uses HTTP, verifies request signatures and stores objects in memory.
package fakes3

import (
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/rclone/gofakes3"
	"github.com/rclone/gofakes3/s3mem"
)

// memoryBackend wraps the in-memory backend to treat an empty delimiter as no delimiter, as Amazon
// S3 does.
type memoryBackend struct{ *s3mem.Backend }

// ListBucket lists a bucket's objects, ignoring an empty delimiter.
func (b memoryBackend) ListBucket(ctx context.Context, name string, prefix *gofakes3.Prefix, page gofakes3.ListBucketPage) (*gofakes3.ObjectList, error) {
	if prefix != nil && prefix.Delimiter == "" {
		prefix = &gofakes3.Prefix{HasPrefix: true, Prefix: prefix.Prefix}
	}
	return b.Backend.ListBucket(ctx, name, prefix, page)
}

// NewBucket creates an empty bucket and returns an s3:// URL for objstore.Open. It sets the AWS
// credentials in the environment for the rest of the test, so child processes inherit them.
func NewBucket(t *testing.T) string { return NewBucketWithObjects(t, nil) }

// NewBucketWithObjects is like NewBucket but first stores the given objects. The map keys are
// complete object keys and may be arbitrary strings.
func NewBucketWithObjects(t *testing.T, objects map[string]string) string {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket(t.Context(), "bucket"); err != nil {
		t.Fatal(err)
	}
	for key, content := range objects {
		if _, err := backend.PutObject(t.Context(), "bucket", key, map[string]string{"Last-Modified": "Tue, 01 Dec 2026 10:00:00 GMT"}, strings.NewReader(content), int64(len(content))); err != nil {
			t.Fatal(err)
		}
	}
	server := httptest.NewServer(gofakes3.New(memoryBackend{backend}, gofakes3.WithV4Auth(map[string]string{"key": "secret"})).Server())
	t.Cleanup(server.Close)
	t.Setenv("AWS_ACCESS_KEY_ID", "key")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	return "s3://bucket/some/prefix?region=us-east-1&endpoint=" + server.URL
}
