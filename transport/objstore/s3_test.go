package objstore

import (
	"bytes"
	"crypto/md5"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
)

// checksumRequiringBucket is an HTTPS bucket that rejects writes without a checksum, as Object Lock
// does. The bucket starts with one unfinished multipart upload of the key "object".
type checksumRequiringBucket struct {
	mu       sync.Mutex
	requests []string
}

func (b *checksumRequiringBucket) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	sum := md5.Sum(body)
	query := r.URL.Query()
	request := strings.TrimSpace(r.Method + " " + query.Get("uploadId") + r.Header.Get("X-Amz-Trailer"))
	b.mu.Lock()
	b.requests = append(b.requests, request)
	b.mu.Unlock()
	switch {
	case r.Method == http.MethodGet:
		fmt.Fprint(w, "<ListMultipartUploadsResult><Upload><Key>object</Key><UploadId>old</UploadId></Upload></ListMultipartUploadsResult>")
	case r.Method == http.MethodDelete:
		w.WriteHeader(http.StatusNoContent)
	case query.Has("uploads"):
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>new</UploadId></InitiateMultipartUploadResult>")
	case r.Method == http.MethodPost:
		fmt.Fprint(w, "<CompleteMultipartUploadResult><Bucket>bucket</Bucket></CompleteMultipartUploadResult>")
	case r.Header.Get("X-Amz-Trailer") != "" && r.Header.Get("Content-Md5") == "":
	case r.Header.Get("Content-Md5") != base64.StdEncoding.EncodeToString(sum[:]):
		w.WriteHeader(http.StatusBadRequest)
	}
}

func TestPutSendsChecksumAndLeavesNoMultipartUpload(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "dummy")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "dummy")
	large := make([]byte, maxBufferedPutBytes+1)
	for name, c := range map[string]struct {
		bucket  string
		data    io.Reader
		size    int
		want    []string
		wantErr bool
	}{
		"empty":            {"bucket", strings.NewReader(""), 0, []string{"PUT"}, false},
		"small":            {"bucket", strings.NewReader("abc"), 3, []string{"PUT"}, false},
		"large":            {"bucket", bytes.NewReader(large), len(large), []string{"PUT"}, false},
		"directory bucket": {"runs--use1-az4--x-s3", strings.NewReader("abc"), 3, []string{"PUT x-amz-checksum-crc32c"}, false},
		"large stream": {"bucket", bytes.NewBuffer(large), len(large),
			[]string{"GET", "DELETE old", "POST", "PUT new", "PUT new", "PUT new", "POST new"}, false},
		"broken stream": {"bucket", iotest.ErrReader(io.ErrClosedPipe), len(large), []string{"GET", "DELETE old", "POST", "DELETE new"}, true},
	} {
		t.Run(name, func(t *testing.T) {
			bucket := &checksumRequiringBucket{}
			server := httptest.NewTLSServer(bucket)
			defer server.Close()
			s, err := openS3Store(&url.URL{Host: c.bucket, RawQuery: "region=us-east-1&endpoint=" + server.URL}, server.Client().Transport)
			if err != nil {
				t.Fatal(err)
			}
			if err := s.Put(t.Context(), "object", c.data, int64(c.size)); (err != nil) != c.wantErr {
				t.Errorf("Put() returned %v, want an error: %v", err, c.wantErr)
			}
			bucket.mu.Lock()
			defer bucket.mu.Unlock()
			if !slices.Equal(bucket.requests, c.want) {
				t.Errorf("Put() sent %q, want %q", bucket.requests, c.want)
			}
		})
	}
}
