package importer

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// newImportStore returns a store that holds at most limit bytes. The limit 0 means no limit.
func newImportStore(t *testing.T, limit int64) *chunk.Store {
	t.Helper()
	store, err := chunk.OpenStore(t.TempDir(), chunk.Limits{Bytes: limit})
	if err != nil {
		t.Fatal(err)
	}
	return store
}

// downloadToDir downloads a URL into dir, without storing the files.
func downloadToDir(ctx context.Context, r downloadRequest, dir string) (string, error) {
	storeDir := dir + ".store"
	defer os.RemoveAll(storeDir)
	store, err := chunk.OpenStore(storeDir, chunk.Limits{})
	if err != nil {
		return "", err
	}
	if r.retrier == nil {
		r.retrier = newRetrier()
	}
	return r.download(ctx, store.BeginImport(dir, "", chunk.Uploader{}))
}

// importSource serves files as plain URLs, as the bucket "bucket" and as the hub model org/set.
type importSource struct {
	*httptest.Server
	files atomic.Pointer[map[string][]byte]
	// filter, if not nil, sees each request for a file, and may respond instead of the source.
	filter   func(http.ResponseWriter, *http.Request) (responded bool)
	requests atomic.Int32 // requests for files
}

func newImportSource(t *testing.T, files map[string][]byte) *importSource {
	useMockS3(t)
	s := &importSource{}
	s.files.Store(&files)
	s.Server = httptest.NewServer(s)
	t.Cleanup(s.Close)
	return s
}

func (s *importSource) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	files := *s.files.Load()
	switch {
	case strings.Contains(r.URL.Path, "/revision/"):
		fmt.Fprintf(w, `{"sha": "%040d"}`, 1)
	case strings.Contains(r.URL.Path, "/tree/"):
		var entries []string
		for name, data := range files {
			entries = append(entries, fmt.Sprintf(`{"type": "file", "path": %q, "size": %d, "lfs": {"oid": "%x"}}`, name, len(data), sha256.Sum256(data)))
		}
		fmt.Fprintf(w, "[%s]", strings.Join(entries, ","))
	case r.URL.Query().Has("list-type"):
		objects := map[string]string{}
		for name, data := range files {
			objects["set/"+name] = string(data)
		}
		fmt.Fprint(w, listingPage(objects, r.URL.Query()))
	default:
		s.requests.Add(1)
		if s.filter == nil || !s.filter(w, r) {
			s.serveFile(w, r)
		}
	}
}

func (s *importSource) serveFile(w http.ResponseWriter, r *http.Request) {
	data := (*s.files.Load())[path.Base(r.URL.Path)]
	w.Header().Set("ETag", etagOf(string(data)))
	http.ServeContent(w, r, "", time.Unix(1e9, 0), bytes.NewReader(data))
}

// urls returns an address of each kind. Each address includes the file "a".
func (s *importSource) urls() map[string]string {
	options := "?region=us-east-1&endpoint=" + s.URL
	return map[string]string{"hub": "hf://org/set", "S3 prefix": "s3://bucket/set/" + options, "S3 object": "s3://bucket/set/a" + options, "HTTP": s.URL + "/a"}
}

// importInto imports a URL as FetchContent does.
func (s *importSource) importInto(t *testing.T, store *chunk.Store, url string) (*chunk.Manifest, error) {
	r := downloadRequest{URL: url, hubEndpoint: s.URL, retrier: instantRetrier()}
	remote, err := resolveImport(t.Context(), &pb.FetchContentRequest{}, r)
	if err != nil {
		return nil, err
	}
	dest := store.BeginImport(t.TempDir(), "red", chunk.Uploader{ReadsAll: true})
	name, err := remote.Download(t.Context(), dest)
	if err != nil {
		return nil, err
	}
	return dirtree.SaveImport(t.Context(), store, dest, name)
}

// checkImport imports a URL, and compares the stored files with the source's current files.
func (s *importSource) checkImport(t *testing.T, store *chunk.Store, url string) {
	t.Helper()
	m, err := s.importInto(t, store, url)
	if err != nil {
		t.Fatalf("the import of %s failed: %v", url, err)
	}
	c, err := store.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	tree, err := dirtree.Read(c)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range tree.Entries {
		if e.Mode.IsDir() {
			continue
		}
		got, err := io.ReadAll(e.Open())
		if err != nil || !bytes.Equal(got, (*s.files.Load())[path.Base(path.Join(tree.Name, e.Path))]) {
			t.Errorf("the imported %s differs from the source (error %v)", e.Path, err)
		}
	}
}

func randomData(seed byte, size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(data)
	return data
}

// isLaterRange reports whether r requests a range of a large file, and is not the probe.
func isLaterRange(r *http.Request) bool {
	var first, last int
	_, err := fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &first, &last)
	return err == nil && first != last
}

func TestImportSkipsUnchangedFiles(t *testing.T) {
	s := newImportSource(t, nil)
	var headersOnly atomic.Bool
	s.filter = func(w http.ResponseWriter, r *http.Request) bool {
		if !headersOnly.Load() || path.Base(r.URL.Path) != "a" {
			return false
		}
		w.Header().Set("ETag", etagOf("weights"))
		w.Header().Set("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
		w.Header().Set("Content-Length", "7")
		return true
	}
	for _, url := range s.urls() {
		store := newImportStore(t, 0)
		s.files.Store(&map[string][]byte{"a": []byte("weights")})
		s.checkImport(t, store, url)

		headersOnly.Store(true)
		s.files.Store(&map[string][]byte{"a": []byte("weights"), "b": []byte("notes")})
		s.checkImport(t, store, url)

		headersOnly.Store(false)
		s.files.Store(&map[string][]byte{"a": []byte("WEIGHTS")})
		s.checkImport(t, store, url)
	}
}

func TestImportThatCannotFitFailsBeforeTheDownload(t *testing.T) {
	s := newImportSource(t, map[string][]byte{"a": make([]byte, 101)})
	for kind, url := range s.urls() {
		s.requests.Store(0)
		_, err := s.importInto(t, newImportStore(t, 100), url)
		const want = "the download does not fit on the node: not enough disk space: 101 bytes are needed, which is 1 bytes more than can be freed"
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NO_CAPACITY || !strings.Contains(err.Error(), want) || s.requests.Load() > 1 {
			t.Errorf("%s: the import returned %v after %d requests, want %q", kind, err, s.requests.Load(), want)
		}
		const indexBytes = 28
		s.checkImport(t, newImportStore(t, 101+indexBytes), url)
	}
}

func TestS3ObjectCannotExceedItsListedSize(t *testing.T) {
	s := newImportSource(t, map[string][]byte{"a": []byte("weights")})
	s.filter = func(w http.ResponseWriter, _ *http.Request) bool {
		w.Header().Set("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
		w.Header().Set("Content-Length", fmt.Sprint(int64(1)<<60))
		return true
	}
	const want = `cannot download s3://bucket/set/: object "set/a" has more than the 7 bytes that the listing reported (hint: run the command again)`
	if _, err := s.importInto(t, newImportStore(t, 0), s.urls()["S3 prefix"]); fmt.Sprint(err) != want {
		t.Errorf("the import returned %v, want %s", err, want)
	}
}

func TestLargeFileIsDownloadedInConcurrentRanges(t *testing.T) {
	const laterRanges = 3
	s := newImportSource(t, map[string][]byte{"a": randomData(1, laterRanges*minRangeBytes+5)})
	var arrivals sync.WaitGroup
	s.filter = func(_ http.ResponseWriter, r *http.Request) bool {
		if isLaterRange(r) { // No range is sent until all have been requested.
			arrivals.Done()
			arrivals.Wait()
		}
		return false
	}
	for kind, url := range s.urls() {
		s.requests.Store(0)
		arrivals.Add(laterRanges)
		s.checkImport(t, newImportStore(t, 0), url)
		if got := s.requests.Load(); got != laterRanges+2 {
			t.Fatalf("%s: the import sent %d requests, want the first request, a probe and %d ranges", kind, got, laterRanges)
		}
	}
}

func TestRangesUseOnlyFreeStreamSlots(t *testing.T) {
	data := randomData(1, 4*minRangeBytes)
	d := &fileDownload{path: "a", listed: true, maxBytes: noSizeLimit}
	d.request = downloadRequest{retrier: instantRetrier()}.into(newImportStore(t, 0).BeginImport(t.TempDir(), "", chunk.Uploader{}))
	for range maxImportStreams - 1 {
		d.request.streams <- struct{}{}
	}
	var open atomic.Int32
	d.open = func(_ context.Context, r byteRange, _ string) (*rangeResponse, error) {
		isProbe := r.to-r.from == 1
		if open.Add(1) > 1 && !isProbe {
			t.Errorf("the range %v was requested without a free slot", r)
		}
		body := closeFunc{bytes.NewReader(data[r.from:]), func() { open.Add(-1) }}
		if r.isWholeFile() {
			return wholeResponse(body, int64(len(data)), "1"), nil
		}
		return partialResponse(body, fmt.Sprintf("bytes %d-%d/%d", r.from, r.to-1, len(data)), "1")
	}
	if err := d.run(t.Context()); err != nil || len(d.request.streams) != maxImportStreams-1 {
		t.Errorf("run() = %v and left %d slots in use, want success and %d", err, len(d.request.streams), maxImportStreams-1)
	}
}

type closeFunc struct {
	io.Reader
	close func()
}

func (c closeFunc) Close() error {
	c.close()
	return nil
}

// brokenWriter ends the connection after a number of bytes.
type brokenWriter struct {
	http.ResponseWriter
	left int
}

func (w *brokenWriter) Write(b []byte) (int, error) {
	if w.left -= len(b); w.left < 0 {
		panic(http.ErrAbortHandler)
	}
	return w.ResponseWriter.Write(b)
}

func TestConcurrentRangesSurviveFaults(t *testing.T) {
	original := map[string][]byte{"a": randomData(1, 2*minRangeBytes+5)}
	replaced := map[string][]byte{"a": randomData(2, 2*minRangeBytes+5)}
	s := newImportSource(t, original)
	var throttled atomic.Int32
	faults := map[string]func(w http.ResponseWriter, r *http.Request) (responded bool){
		"ranges are ignored": func(_ http.ResponseWriter, r *http.Request) bool {
			r.Header.Del("Range")
			return false
		},
		"only the probe gets a range": func(_ http.ResponseWriter, r *http.Request) bool {
			if isLaterRange(r) {
				r.Header.Del("Range")
			}
			return false
		},
		"the URL works only once": func(w http.ResponseWriter, _ *http.Request) bool {
			isRepeated := s.requests.Load() > 1
			if isRepeated {
				w.WriteHeader(http.StatusForbidden)
			}
			return isRepeated
		},
		"every connection breaks": func(w http.ResponseWriter, r *http.Request) bool {
			s.serveFile(&brokenWriter{w, minRangeBytes / 2}, r)
			return true
		},
		"ranges are throttled": func(w http.ResponseWriter, r *http.Request) bool {
			isThrottled := isLaterRange(r) && throttled.Add(1) <= 3*maxImportStreams
			if isThrottled {
				w.WriteHeader(http.StatusTooManyRequests)
			}
			return isThrottled
		},
		"the file changes": func(_ http.ResponseWriter, r *http.Request) bool {
			if isLaterRange(r) {
				s.files.Store(&replaced)
			}
			return false
		},
		"the file changes and conditions are ignored": func(_ http.ResponseWriter, r *http.Request) bool {
			if isLaterRange(r) {
				s.files.Store(&replaced)
			}
			r.Header.Del("If-Range")
			r.Header.Del("If-Match")
			return false
		},
	}
	for name, filter := range faults {
		for kind := range s.urls() {
			t.Run(name+"/"+kind, func(t *testing.T) {
				s = newImportSource(t, original)
				s.filter = filter
				throttled.Store(0)
				wantErr := map[string]string{"hub": "the checksum is", "S3 prefix": `object "set/a" was replaced`}[kind]
				if !strings.HasPrefix(name, "the file changes") || wantErr == "" {
					s.checkImport(t, newImportStore(t, 0), s.urls()[kind])
					return
				}
				if _, err := s.importInto(t, newImportStore(t, 0), s.urls()[kind]); err == nil || !strings.Contains(err.Error(), wantErr) {
					t.Errorf("the import returned %v, want an error that contains %q", err, wantErr)
				}
			})
		}
	}
}
