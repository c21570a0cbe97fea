package importer

import (
	"crypto/sha256"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fakes3"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

// TestHTTPImportResumesAndEnforcesChecksumAndLimits downloads a file through redirects and over a
// connection that breaks, and checks that the checksum and the address limits are enforced.
func TestHTTPImportResumesAndEnforcesChecksumAndLimits(t *testing.T) {
	data := strings.Repeat("0123456789", 10_000)
	corruptErr := false
	mux := http.NewServeMux()
	mux.HandleFunc("/file.bin", func(w http.ResponseWriter, r *http.Request) {
		from := 0
		if at, ranged := strings.CutPrefix(r.Header.Get("Range"), "bytes="); ranged {
			from, _ = strconv.Atoi(strings.TrimSuffix(at, "-"))
			w.Header().Set("Content-Length", strconv.Itoa(len(data)-from))
			w.WriteHeader(http.StatusPartialContent)
		} else {
			w.Header().Set("Content-Length", strconv.Itoa(len(data)))
		}
		if !corruptErr { // The first response breaks off halfway.
			corruptErr = true
			_, _ = w.Write([]byte(data[:len(data)/2]))
			panic(http.ErrAbortHandler)
		}
		_, _ = w.Write([]byte(data[from:]))
	})
	mux.Handle("/moved", http.RedirectHandler("/file.bin", http.StatusFound))
	mux.Handle("/round", http.RedirectHandler("/round", http.StatusFound))
	server := httptest.NewServer(mux)
	defer server.Close()

	dir := t.TempDir()
	sum := sha256.Sum256([]byte(data))
	last := int64(0)
	name, err := downloadToDir(t.Context(), downloadRequest{retrier: instantRetrier(), URL: server.URL + "/file.bin", SHA256: sum[:], onProgress: func(n, _ int64) { last = n }}, dir)
	if err != nil || name != "file.bin" || last != int64(len(data)) {
		t.Fatalf("download() = %q after %d bytes of progress, %v; want file.bin after %d bytes", name, last, err, len(data))
	}
	if got, err := os.ReadFile(filepath.Join(dir, name)); err != nil || string(got) != data {
		t.Errorf("the downloaded file has %d bytes (error %v), want the server's %d bytes", len(got), err, len(data))
	}
	for _, bad := range []struct {
		request downloadRequest
		kind    pb.ErrorKind
		says    string
	}{
		{downloadRequest{URL: server.URL + "/moved", SHA256: make([]byte, 32)}, pb.ErrorKind_ERROR_KIND_INVALID, "the SHA-256 checksum of"},
		{downloadRequest{URL: server.URL + "/nothing"}, pb.ErrorKind_ERROR_KIND_INVALID, "the server responded with 404"},
		{downloadRequest{URL: server.URL + "/file.bin", member: newMemberTransport(t.Context(), nil)}, pb.ErrorKind_ERROR_KIND_DENIED, "127.0.0.1 is an address of the node itself"},
		{downloadRequest{URL: "ftp://host/x"}, pb.ErrorKind_ERROR_KIND_INVALID, "unsupported URL scheme ftp"},
		{downloadRequest{URL: "here"}, pb.ErrorKind_ERROR_KIND_INVALID, "invalid URL"},
	} {
		_, err := downloadToDir(t.Context(), bad.request, t.TempDir())
		if fault.Kind(err) != bad.kind || !strings.Contains(err.Error(), bad.says) {
			t.Errorf("download(%s) returned %v, want an error of kind %v that contains %q", bad.request.URL, err, bad.kind, bad.says)
		}
	}
}

func TestLinkLocalAddressesAreRejected(t *testing.T) {
	for address, refused := range map[string]bool{"169.254.169.254:80": true, "[fe80::1]:80": true, "127.0.0.1:80": false, "10.0.0.1:443": false} {
		if err := rejectLinkLocalAddr(netip.MustParseAddrPort(address).Addr()); (err != nil) != refused {
			t.Errorf("rejectLinkLocalAddr(%s) = %v, want an error: %v", address, err, refused)
		}
	}
}

func TestRedactURLRemovesCredentialsAndQuery(t *testing.T) {
	if got := redactURL("https://user:secret@host/a/b?signature=secret"); got != "https://host/a/b" {
		t.Errorf("redactURL() = %q, want https://host/a/b", got)
	}
}

// TestS3ImportFetchesPrefixOrSingleObject imports all objects under a prefix, and a single object
// by its exact key.
func TestS3ImportFetchesPrefixOrSingleObject(t *testing.T) {
	location := fakes3.NewBucket(t)
	store, err := objstore.Open(location)
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"model/a": "one", "model/b/c": "three", "alone.txt": "two"} {
		if err := store.Put(t.Context(), name, strings.NewReader(text), int64(len(text))); err != nil {
			t.Fatal(err)
		}
	}
	at := func(path string) string {
		place, query, _ := strings.Cut(location, "?")
		return place + "/" + path + "?" + query
	}
	for path, want := range map[string]map[string]string{"model": {"model/a": "one", "model/b/c": "three"}, "alone.txt": {"alone.txt": "two"}} {
		dir := t.TempDir()
		name, err := downloadToDir(t.Context(), downloadRequest{URL: at(path)}, dir)
		if err != nil || name != path {
			t.Errorf("download(%s) = %q, %v; want the same name", path, name, err)
		}
		for file, text := range want {
			if got, err := os.ReadFile(filepath.Join(dir, file)); err != nil || string(got) != text {
				t.Errorf("the downloaded %s contains %q (error %v), want %q", file, got, err, text)
			}
		}
	}
	if _, err := downloadToDir(t.Context(), downloadRequest{URL: at("nothing")}, t.TempDir()); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
		t.Errorf("download() of a missing prefix returned %v, want an invalid-input error", err)
	}
	if _, err := (downloadRequest{URL: at("model"), retrier: instantRetrier()}).download(t.Context(), newImportStore(t, 4).BeginImport(t.TempDir(), "", chunk.Uploader{})); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_NO_CAPACITY {
		t.Errorf("download() above the size limit returned %v, want a no-capacity error", err)
	}
}

// TestS3ImportHandlesUnusualObjectKeys checks that each valid S3 key is either imported or causes
// an error that names the key.
func TestS3ImportHandlesUnusualObjectKeys(t *testing.T) {
	all := map[string]string{"img (1).jpg": "a", "café.txt": "b", ".gitattributes": "c", "a+b=c&d%20e?f#g": "d", "deep/ x /'y\".bin": "e", "日本/*": "f", "empty": "", "folder/": ""}
	objects := map[string]string{"set one-more": "x"}
	for key, text := range all {
		objects["set one/"+key] = text
	}
	location := fakes3.NewBucketWithObjects(t, objects)
	at := func(location, path string) string {
		place, query, _ := strings.Cut(location, "?")
		return strings.TrimSuffix(place, "some/prefix") + path + "?" + query
	}
	dir := t.TempDir()
	name, err := downloadToDir(t.Context(), downloadRequest{URL: at(location, "set%20one")}, dir)
	if err != nil || name != "set one" {
		t.Fatalf("download() = %q, %v; want \"set one\"", name, err)
	}
	for key, text := range all {
		if key == "folder/" {
			if info, err := os.Stat(filepath.Join(dir, name, key)); err != nil || !info.IsDir() {
				t.Errorf("Stat() of the imported empty directory = %v, %v; want a directory", info, err)
			}
		} else if got, err := os.ReadFile(filepath.Join(dir, name, key)); err != nil || string(got) != text {
			t.Errorf("the downloaded %s contains %q (error %v), want %q", key, got, err, text)
		}
	}
	for key, says := range map[string]string{"a//b": `cannot import object "set/a//b"`, "../b": `cannot import object "set/../b"`, "file/below": `cannot import object "set/file" as a file, because other objects have the prefix`,
		"f/": `object "set/f/" has a directory name, but contains 1 bytes`, strings.Repeat("n", 256): "which is not a valid file name"} {
		dir := t.TempDir()
		_, err := downloadToDir(t.Context(), downloadRequest{URL: at(fakes3.NewBucketWithObjects(t, map[string]string{"set/file": "x", "set/" + key: "y"}), "set")}, dir)
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID || !strings.Contains(err.Error(), says) {
			t.Errorf("download() with the object key %q returned %v, want an invalid-input error that contains %q", key, err, says)
		}
		if left, _ := os.ReadDir(dir); len(left) > 0 {
			t.Errorf("the rejected download with the object key %q created %v, want no files", key, left)
		}
	}
}

// TestDownloadResumesOnlyIfFileIsUnchanged checks that an interrupted download resumes only if the
// remote file has not changed since the download began.
func TestDownloadResumesOnlyIfFileIsUnchanged(t *testing.T) {
	texts := []string{strings.Repeat("old", 100_000), strings.Repeat("new!", 90_000)}
	for _, c := range []struct {
		name, etag, changed string
		replaced            bool // whether the file is replaced between the attempts
		from                string
	}{
		{"the same", `"1"`, "", false, "bytes=150000-"},
		{"replaced", `"1"`, "", true, "bytes=150000-"},
		{"by its time", "", "Tue, 01 Dec 2026 10:00:00 GMT", false, "bytes=150000-"},
		{"weak", `W/"1"`, "", false, ""},
		{"nothing tells", "", "", true, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			text, tag, tries, asked := texts[0], c.etag, 0, ""
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				tries++
				if tries == 2 {
					if asked = r.Header.Get("Range"); asked != "" && r.Header.Get("If-Range") != c.etag+c.changed {
						t.Errorf("%s: the resumed request has If-Range %q, want %q", c.name, r.Header.Get("If-Range"), c.etag+c.changed)
					}
					if c.replaced {
						text, tag = texts[1], strings.ReplaceAll(tag, "1", "2")
					}
				}
				if tag != "" {
					w.Header().Set("ETag", tag)
				}
				changed, _ := http.ParseTime(c.changed)
				if tries == 1 {
					if c.changed != "" {
						w.Header().Set("Last-Modified", c.changed)
					}
					w.Header().Set("Content-Length", strconv.Itoa(len(text)))
					_, _ = w.Write([]byte(text[:150_000]))
					panic(http.ErrAbortHandler)
				}
				http.ServeContent(w, r, "", changed, strings.NewReader(text)) // ServeContent implements If-Range.
			}))
			dir := t.TempDir()
			_, err := downloadToDir(t.Context(), downloadRequest{retrier: instantRetrier(), URL: server.URL + "/f"}, dir)
			server.Close()
			if got, rerr := os.ReadFile(filepath.Join(dir, "f")); err != nil || rerr != nil || string(got) != text || asked != c.from {
				t.Errorf("%s: download() wrote %d of %d bytes with Range %q (error %v), want all bytes with Range %q",
					c.name, len(got), len(text), asked, err, c.from)
			}
		})
	}
}
