package importer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"pgregory.net/rapid"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// instantRetrier returns a retrier that does not wait between attempts.
func instantRetrier() *retrier {
	return &retrier{stallTimeout: time.Hour, sleep: func(context.Context, time.Duration) error { return nil }}
}

// useMockS3 sets dummy credentials and removes the S3 client's own backoff.
func useMockS3(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "dummy")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "dummy")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	unit := minio.DefaultRetryUnit
	minio.DefaultRetryUnit = time.Nanosecond
	t.Cleanup(func() { minio.DefaultRetryUnit = unit })
}

// injectedFault describes how a faultySource handles one request.
type injectedFault struct {
	Status int    // respond with this error status
	Range  string // "ignored", "capped", "capped without size", "early", "late", "invalid" or "as 200"
	Body   string // "broken" or "stalled" halfway, "no response", "stalled header" or "chunked"
	Change string // first "replace" all objects, or "add" or "delete" one
	// Ignore If-Match and If-Range.
	Unconditional bool
}

// faultySource is an HTTP server and S3 bucket that misbehaves according to a script.
type faultySource struct {
	*httptest.Server
	mu       sync.Mutex
	objects  map[string]string
	versions []map[string]string // every state of objects
	script   []injectedFault     // one element per request
	then     injectedFault       // for all requests after the script
	requests int
}

func newFaultySource(objects map[string]string, then injectedFault, script ...injectedFault) *faultySource {
	s := &faultySource{objects: objects, versions: []map[string]string{objects}, script: script, then: then}
	s.Server = httptest.NewServer(s)
	return s
}

func (s *faultySource) s3Address(key string) string {
	return "s3://bucket/" + key + "?region=us-east-1&endpoint=" + s.URL
}

// nextInjectedFault returns the misbehavior and the objects for a request.
func (s *faultySource) nextInjectedFault() (injectedFault, map[string]string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.then
	if s.requests < len(s.script) {
		m = s.script[s.requests]
	}
	s.requests++
	if m.Change != "" {
		s.objects = maps.Clone(s.objects)
		s.versions = append(s.versions, s.objects)
	}
	switch m.Change {
	case "replace":
		for key, data := range s.objects {
			s.objects[key] = strings.Map(func(r rune) rune { return r + 1 }, data)
		}
	case "add":
		s.objects["model/added"] = "added"
	case "delete":
		delete(s.objects, "model/b")
	}
	return m, s.objects
}

func etagOf(data string) string { return fmt.Sprintf(`"%.8x"`, sha256.Sum256([]byte(data))) }

func (s *faultySource) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m, objects := s.nextInjectedFault()
	status, body := m.Status, "<Error><Code>Failed</Code></Error>"
	if key := strings.TrimPrefix(r.URL.Path, "/bucket/"); status == 0 && key == "" {
		status, body = http.StatusOK, listingPage(objects, r.URL.Query())
	} else if status == 0 {
		status, body = objectResponse(w.Header(), r.Header, objects, key, m)
	}
	if m.Body == "stalled header" {
		<-r.Context().Done()
	}
	if m.Body == "no response" || m.Body == "stalled header" {
		panic(http.ErrAbortHandler)
	}
	if m.Body != "chunked" {
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	}
	w.WriteHeader(status)
	fmt.Fprint(w, body[:len(body)/2])
	_ = http.NewResponseController(w).Flush()
	if m.Body == "stalled" {
		<-r.Context().Done()
	}
	if m.Body == "broken" || m.Body == "stalled" {
		panic(http.ErrAbortHandler)
	}
	fmt.Fprint(w, body[len(body)/2:])
}

// listingPage returns a ListObjectsV2 response with at most two objects.
func listingPage(objects map[string]string, query url.Values) string {
	page, n, last := "<ListBucketResult><EncodingType>url</EncodingType>", 0, cmp.Or(query.Get("continuation-token"), query.Get("start-after"))
	for _, key := range slices.Sorted(maps.Keys(objects)) {
		if key <= last || !strings.HasPrefix(key, query.Get("prefix")) {
			continue
		}
		if n++; n > 2 {
			page += "<IsTruncated>true</IsTruncated><NextContinuationToken>" + last + "</NextContinuationToken>"
			break
		}
		page += fmt.Sprintf("<Contents><Key>%s</Key><ETag>%s</ETag><Size>%d</Size></Contents>", url.QueryEscape(key), etagOf(objects[key]), len(objects[key]))
		last = key
	}
	return page + "</ListBucketResult>"
}

func objectResponse(out, in http.Header, objects map[string]string, key string, m injectedFault) (status int, body string) {
	data, found := objects[key]
	if !found {
		return http.StatusNotFound, "<Error><Code>NoSuchKey</Code></Error>"
	}
	differs := func(header string) bool {
		return !m.Unconditional && in.Get(header) != "" && in.Get(header) != etagOf(data)
	}
	if differs("If-Match") {
		return http.StatusPreconditionFailed, "<Error><Code>PreconditionFailed</Code></Error>"
	}
	out.Set("ETag", etagOf(data))
	out.Set("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
	from, end, total := 0, len(data), strconv.Itoa(len(data))
	if _, err := fmt.Sscanf(in.Get("Range"), "bytes=%d-", &from); err != nil || m.Range == "ignored" || differs("If-Range") {
		return http.StatusOK, data
	}
	if from >= end {
		out.Set("Content-Range", "bytes */"+total)
		return http.StatusRequestedRangeNotSatisfiable, ""
	}
	switch m.Range {
	case "capped":
		end = min(from+3, end)
	case "capped without size":
		end, total = min(from+3, end), "*"
	case "early":
		from /= 2
	case "late":
		from = end - 1
	case "as 200":
		return http.StatusOK, data[from:]
	case "invalid":
		total = "1"
	}
	out.Set("Content-Range", fmt.Sprintf("bytes %d-%d/%s", from, end-1, total))
	return http.StatusPartialContent, data[from:end]
}

// importFiles runs an import in a new directory under parent, and returns the files by path.
func importFiles(parent, address string, retrier *retrier) (map[string]string, error) {
	dir, err := os.MkdirTemp(parent, "")
	if err != nil {
		return nil, err
	}
	if _, err := downloadToDir(context.Background(), downloadRequest{URL: address, retrier: retrier}, dir); err != nil {
		return nil, err
	}
	files := map[string]string{}
	return files, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		data, err := os.ReadFile(path)
		files[path[len(dir)+1:]] = string(data)
		return err
	})
}

const testFileContent = "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789"

func modelObjects() map[string]string {
	return map[string]string{"model/a": testFileContent, "model/b": testFileContent[5:], "model/c/d": testFileContent[10:]}
}

// TestImportFromFlakySourceNeverMixesFileVersions checks that an import yields one complete version of the source. An
// import may fail only if the objects under a prefix change.
func TestImportFromFlakySourceNeverMixesFileVersions(t *testing.T) {
	if testing.Short() {
		t.Skip("runs hundreds of imports")
	}
	useMockS3(t)
	parent := t.TempDir()
	ranges := rapid.SampledFrom([]string{"", "capped", "capped without size", "ignored", "early", "late", "invalid"})
	misbehaviors := rapid.Custom(func(t *rapid.T) injectedFault {
		return injectedFault{
			Status:        rapid.SampledFrom([]int{0, 0, 0, 0, 0, 0, 0, 0, 408, 429, 500, 503}).Draw(t, "status"),
			Range:         ranges.Draw(t, "range"),
			Body:          rapid.SampledFrom([]string{"broken", "", "broken", "chunked", "no response"}).Draw(t, "body"),
			Change:        rapid.SampledFrom([]string{"", "", "", "", "", "", "", "replace", "replace", "add", "delete"}).Draw(t, "change"),
			Unconditional: rapid.Bool().Draw(t, "unconditional"),
		}
	})
	for _, kind := range []string{"HTTP", "S3 object", "S3 prefix"} {
		t.Run(kind, rapid.MakeCheck(func(t *rapid.T) {
			s := newFaultySource(modelObjects(), injectedFault{Range: ranges.Draw(t, "later ranges")}, rapid.SliceOfN(misbehaviors, 0, 12).Draw(t, "script")...)
			address := map[string]string{"HTTP": s.URL + "/bucket/model/a", "S3 object": s.s3Address("model/a"), "S3 prefix": s.s3Address("model")}[kind]
			got, err := importFiles(parent, address, instantRetrier())
			s.Close()
			if kind == "S3 prefix" && len(s.versions) > 1 && fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT {
				return
			}
			if err != nil || !slices.ContainsFunc(s.versions, func(version map[string]string) bool {
				if kind != "S3 prefix" {
					version = map[string]string{"a": version["model/a"]}
				}
				return maps.Equal(got, version)
			}) {
				t.Fatalf("importFiles() = %v, %v; want exactly one of the versions %v", got, err, s.versions)
			}
		}))
	}
}

func TestInterruptedImportResumesUntilFileIsComplete(t *testing.T) {
	useMockS3(t)
	for _, ranges := range []string{"ignored", "capped", "capped without size", "early", "late", "invalid", "as 200"} {
		for _, isS3 := range []bool{false, true} {
			script := []injectedFault{{Body: "broken"}}
			if isS3 {
				script = []injectedFault{{}, script[0]} // The first request is a listing.
			}
			s := newFaultySource(modelObjects(), injectedFault{Range: ranges}, script...)
			address := s.URL + "/bucket/model/a"
			if isS3 {
				address = s.s3Address("model/a")
			}
			if got, err := importFiles(t.TempDir(), address, instantRetrier()); err != nil || got["a"] != testFileContent {
				t.Errorf("importFiles(%s) with range mode %s = %v, %v; want the whole file a", address, ranges, got, err)
			}
			s.Close()
		}
	}
}

func TestImportErrorNamesObjectThatChangedDuringDownload(t *testing.T) {
	useMockS3(t)
	// The requests are a listing, the only object and the second listing.
	for want, script := range map[string][]injectedFault{
		`object "model/b" was replaced`:  {{}, {Change: "replace", Unconditional: true}},
		`object "model/b" was replaced `: {{}, {}, {Change: "replace"}},
		`object "model/b" was deleted`:   {{}, {Change: "delete"}},
		`object "model/b" was deleted `:  {{}, {}, {Change: "delete"}},
		`object "model/added" was added`: {{}, {}, {Change: "add"}},
	} {
		s := newFaultySource(map[string]string{"model/b": testFileContent}, injectedFault{}, script...)
		_, err := importFiles(t.TempDir(), s.s3Address("model/"), instantRetrier())
		s.Close()
		want = "cannot download s3://bucket/model/: " + strings.TrimSpace(want) + " during the import"
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_CONFLICT || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("importFiles() returned %v, want the conflict error %q", err, want)
		}
	}
}

func TestImportAbandonsStalledResponses(t *testing.T) {
	useMockS3(t)
	for _, stall := range []injectedFault{{Body: "stalled"}, {Body: "stalled header"}, {Body: "stalled", Status: 503}} {
		for _, isS3 := range []bool{false, true} {
			s := newFaultySource(map[string]string{"model/a": testFileContent}, injectedFault{}, stall, injectedFault{}, stall)
			address, path := s.URL+"/bucket/model/a", "a"
			if isS3 {
				address, path = s.s3Address("model/"), "model/a"
			}
			r := instantRetrier()
			r.stallTimeout = 50 * time.Millisecond // A timeout of a healthy response only adds a retry.
			r.responded.Store(true)
			if got, err := importFiles(t.TempDir(), address, r); err != nil || got[path] != testFileContent {
				t.Errorf("importFiles(%s) with the stall %+v = %v, %v; want the whole file", address, stall, got, err)
			}
			s.Close()
		}
	}
}

func TestImportGivesUpAfterRetryLimit(t *testing.T) {
	useMockS3(t)
	for name, c := range map[string]struct {
		then     injectedFault
		attempts int
	}{
		"throttled":    {injectedFault{Status: 503}, maxDownloadAttempts},
		"rate limited": {injectedFault{Status: 429}, maxDownloadAttempts},
		"timed out":    {injectedFault{Status: 408}, maxDownloadAttempts},
		"no progress":  {injectedFault{Body: "broken", Range: "ignored"}, maxDownloadAttempts},
		"unreachable":  {injectedFault{Body: "no response"}, maxConnectAttempts},
		"forbidden":    {injectedFault{Status: 403}, 1},
	} {
		s := newFaultySource(modelObjects(), c.then)
		for _, address := range []string{s.URL + "/bucket/model/a", s.s3Address("model/")} {
			attempts, total := 1, time.Duration(0)
			r := instantRetrier()
			r.sleep = func(_ context.Context, d time.Duration) error { attempts, total = attempts+1, total+d; return nil }
			_, err := importFiles(t.TempDir(), address, r)
			if err == nil || attempts != c.attempts || attempts == maxDownloadAttempts && total < 3*time.Minute {
				t.Errorf("%s: importFiles(%s) returned %v after %d attempts and %s of backoff, want an error after %d attempts",
					name, address, err, attempts, total, c.attempts)
			}
		}
		s.Close()
	}
}

func TestImportKeepsRetryingWhileMakingProgress(t *testing.T) {
	data := strings.Repeat(testFileContent, 2)
	s := newFaultySource(map[string]string{"a": data}, injectedFault{}, slices.Repeat([]injectedFault{{Body: "broken", Range: "capped"}}, 2*maxDownloadAttempts)...)
	defer s.Close()
	if got, err := importFiles(t.TempDir(), s.URL+"/bucket/a", instantRetrier()); err != nil || got["a"] != data {
		t.Errorf("importFiles() = %v, %v; want the whole file a", got, err)
	}
}

func TestImportHonorsRetryAfter(t *testing.T) {
	headers := make(chan string, 2)
	headers <- "45"
	headers <- "Fri, 01 Jan 2100 00:00:00 GMT"
	close(headers)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if header, ok := <-headers; ok {
			w.Header().Set("Retry-After", header)
			w.WriteHeader(http.StatusTooManyRequests)
		}
	}))
	defer server.Close()
	var delays []time.Duration
	r := instantRetrier()
	r.sleep = func(_ context.Context, d time.Duration) error { delays = append(delays, d); return nil }
	if _, err := importFiles(t.TempDir(), server.URL, r); err != nil || !slices.Equal(delays, []time.Duration{45 * time.Second, maxRetryAfter}) {
		t.Errorf("importFiles() waited %v and returned %v, want success after the delays 45s and %v", delays, err, maxRetryAfter)
	}
}

func TestS3ImportHandlesSpecialCharactersInObjectKeys(t *testing.T) {
	useMockS3(t)
	s := newFaultySource(map[string]string{"t=10%3A00/a": "literal", "t=10:00/a": "decoded", "run#1/a": "hash", "100%/a": "percent", "why?/a": "question",
		"two words/a": "space", "one file": "file", "up/../a": "dots"}, injectedFault{})
	defer s.Close()
	for key, want := range map[string]map[string]string{
		"t=10%3A00/": {"t=10%3A00/a": "literal"}, "run#1": {"run#1/a": "hash"}, "100%": {"100%/a": "percent"}, "why?": {"why?/a": "question"},
		"two%20words": {"two words/a": "space"}, "one%20file": {"one file": "file"}, "up/..": {"bucket/a": "dots"},
	} {
		if got, err := importFiles(t.TempDir(), s.s3Address(key), instantRetrier()); err != nil || !maps.Equal(got, want) {
			t.Errorf("importFiles(%s) = %v, %v; want %v", key, got, err, want)
		}
	}
}
