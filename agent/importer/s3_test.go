package importer

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"llmos/proto/fault"
	"llmos/transport/chunk"
)

// bucketWithFilter serves a faultySource, except for the requests that filter responds to. It returns
// a function that builds the address of a key.
func bucketWithFilter(t *testing.T, source *faultySource, filter func(http.ResponseWriter, *http.Request) (responded bool)) func(key string) string {
	useMockS3(t)
	t.Cleanup(source.Close)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !filter(w, r) {
			source.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	return func(key string) string { return "s3://bucket/" + key + "?endpoint=" + server.URL }
}

// denyBucketRequests denies listings and requests for the bucket's region.
func denyBucketRequests(w http.ResponseWriter, r *http.Request) bool {
	if r.URL.Path == "/bucket/" {
		w.WriteHeader(http.StatusForbidden)
	}
	return r.URL.Path == "/bucket/"
}

func TestSingleS3ObjectNeedsNoListPermission(t *testing.T) {
	source := newFaultySource(modelObjects(), injectedFault{})
	address := bucketWithFilter(t, source, denyBucketRequests)
	resolve := func(key string) (*Remote, error) {
		return downloadRequest{URL: address(key), retrier: instantRetrier()}.resolveS3(t.Context())
	}
	if got, err := importFiles(t.TempDir(), address("model/a"), instantRetrier()); err != nil || got["a"] != testFileContent {
		t.Errorf("importFiles() without list permission = %v, %v; want the whole file a", got, err)
	}
	input, err := resolve("model/a")
	if err != nil || input.Bytes != int64(len(testFileContent)) {
		t.Fatalf("resolving the S3 job input returned %+v, %v; want %d bytes", input, err, len(testFileContent))
	}
	dir := t.TempDir()
	name, err := input.Download(t.Context(), newImportStore(t, 0).BeginImport(dir, "", chunk.Uploader{}))
	if got, _ := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != testFileContent {
		t.Errorf("the downloaded S3 job input is %q (error %v), want %q", got, err, testFileContent)
	}
	for _, key := range []string{"model", "model/"} {
		want := "cannot download s3://bucket/" + key + ": list objects in bucket bucket: access denied: Access Denied."
		_, importErr := importFiles(t.TempDir(), address(key), instantRetrier())
		if _, err := resolve(key); fmt.Sprint(importErr) != want || fmt.Sprint(err) != want {
			t.Errorf("the import returned %v and resolving the input returned %v, want %q from both", importErr, err, want)
		}
	}
	source.mu.Lock()
	source.then.Change = "replace"
	source.mu.Unlock()
	if changed, err := resolve("model/a"); err != nil || changed.Source == input.Source {
		t.Errorf("resolving a replaced object returned %+v, %v; want a new source", changed, err)
	}
}

func TestS3ImportReportsMissingCredentials(t *testing.T) {
	address := bucketWithFilter(t, newFaultySource(nil, injectedFault{}), denyBucketRequests)
	for _, name := range strings.Fields(`AWS_ACCESS_KEY_ID AWS_ACCESS_KEY AWS_SECRET_ACCESS_KEY AWS_SECRET_KEY MINIO_ROOT_USER MINIO_ROOT_PASSWORD
		MINIO_ACCESS_KEY MINIO_SECRET_KEY AWS_SHARED_CREDENTIALS_FILE AWS_CONFIG_FILE AWS_WEB_IDENTITY_TOKEN_FILE
		AWS_CONTAINER_CREDENTIALS_RELATIVE_URI AWS_CONTAINER_CREDENTIALS_FULL_URI`) {
		t.Setenv(name, "")
	}
	t.Setenv("HOME", t.TempDir())
	const want = "cannot download s3://bucket/model: list objects in bucket bucket: access denied: the node has no S3 credentials in the agent's environment, " +
		"in ~/.aws or from an IAM role (hint: add credentials to ~/.aws/credentials of the agent's Unix user on every node, or use a presigned https:// URL)"
	if _, err := importFiles(t.TempDir(), address("model"), instantRetrier()); fmt.Sprint(err) != want {
		t.Errorf("importFiles() without credentials returned %v, want %q", err, want)
	}
}

func TestS3ImportHonorsRetryAfter(t *testing.T) {
	statuses := make(chan int, 3)
	for _, status := range []int{http.StatusTooManyRequests, http.StatusRequestTimeout, http.StatusServiceUnavailable} {
		statuses <- status
	}
	close(statuses)
	address := bucketWithFilter(t, newFaultySource(modelObjects(), injectedFault{}), func(w http.ResponseWriter, _ *http.Request) bool {
		status, ok := <-statuses
		if ok {
			w.Header().Set("Retry-After", map[int]string{429: "45", 408: "60", 503: "9999"}[status])
			w.WriteHeader(status)
		}
		return ok
	})
	var delays []time.Duration
	r := instantRetrier()
	r.sleep = func(_ context.Context, d time.Duration) error {
		if d > maxRetryDelay { // not the backoff
			delays = append(delays, d)
		}
		return nil
	}
	got, err := importFiles(t.TempDir(), address("model/a")+"&region=us-east-1", r)
	if err != nil || got["a"] != testFileContent || !slices.Equal(delays, []time.Duration{45 * time.Second, time.Minute, maxRetryAfter}) {
		t.Errorf("importFiles() = %v, %v after the delays %v; want the whole file after 45s, 1m and %v", got, err, delays, maxRetryAfter)
	}
}

// serveUnsortedListing responds to a listing with one object per page, in descending order.
func serveUnsortedListing(w http.ResponseWriter, query url.Values, objects map[string]string) {
	keys := slices.DeleteFunc(slices.Sorted(maps.Keys(objects)), func(key string) bool {
		return !strings.HasPrefix(key, query.Get("prefix")) || query.Has("continuation-token") && key >= query.Get("continuation-token")
	})
	key := keys[len(keys)-1]
	fmt.Fprintf(w, "<ListBucketResult><IsTruncated>%v</IsTruncated><NextContinuationToken>%s</NextContinuationToken>", len(keys) > 1, key)
	fmt.Fprintf(w, "<Contents><Key>%s</Key><ETag>%s</ETag><Size>%d</Size></Contents></ListBucketResult>", key, etagOf(objects[key]), len(objects[key]))
}

func TestS3ImportAcceptsUnsortedListing(t *testing.T) {
	objects := map[string]string{"model/a": "1", "model/b": "2", "model/c": "3", "both": "4", "both/a": "5"}
	var pages atomic.Int32
	address := bucketWithFilter(t, newFaultySource(objects, injectedFault{}), func(w http.ResponseWriter, r *http.Request) bool {
		if !r.URL.Query().Has("list-type") {
			return false
		}
		if page := pages.Add(1); page == 2 || page == 3 { // both tries of the S3 client
			w.WriteHeader(http.StatusServiceUnavailable)
		} else {
			serveUnsortedListing(w, r.URL.Query(), objects)
		}
		return true
	})
	if got, err := importFiles(t.TempDir(), address("model/")+"&region=us-east-1", instantRetrier()); err != nil || len(got) != 3 {
		t.Errorf("importFiles(model/) returned %v, %v, want 3 files", got, err)
	}
	const wantErr = `the S3 address is ambiguous: "both" is an object, and other objects have the prefix "both/"`
	if _, err := importFiles(t.TempDir(), address("both")+"&region=us-east-1", instantRetrier()); err == nil || fault.From(err).Fault.Message != wantErr {
		t.Errorf("importFiles(both) returned %v, want %s", err, wantErr)
	}
}
