package gateway

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/zlib"
	"github.com/klauspost/compress/zstd"

	pb "llmos/proto/llmos/v1"
)

// TestRequestBodyIsDecompressedForInferenceEngine checks that engines, which cannot decompress
// requests, receive a plain body. A body that would expand beyond the size limit is rejected.
func TestRequestBodyIsDecompressedForInferenceEngine(t *testing.T) {
	r := startTestGateway(t)
	r.addService("m", &pb.ServiceSpec{}, startHTTPEngine(t, func(w http.ResponseWriter, req *http.Request) {
		body, _ := io.ReadAll(req.Body)
		_, _ = io.WriteString(w, req.Header.Get("Content-Encoding")+string(body))
	}))
	fold := func(text string) string {
		var b bytes.Buffer
		w := gzip.NewWriter(&b)
		if _, err := io.WriteString(w, text); err != nil || w.Close() != nil {
			t.Fatal(err)
		}
		return b.String()
	}
	plain := `{"model":"m","user":"` + strings.Repeat("x", 50_000) + `"}`
	for _, c := range []struct {
		coding, body, want string
		status             int
	}{
		{"gzip", fold(plain), plain, 200},
		{"identity", plain, plain, 200},
		{"gzip", fold(strings.Repeat(" ", defaultMaxBodyBytes+1)), "the request body is larger than the limit of 67108864 bytes", 413},
		{"gzip", plain, "cannot decompress the request body with Content-Encoding gzip", 400},
		{"br", plain, "send the body uncompressed, or use one of gzip, deflate, zstd", 415},
	} {
		if status, _, body := r.sendRequest("POST", "/v1/completions", c.body, "Content-Encoding", c.coding); status != c.status || !strings.Contains(body, c.want) {
			t.Errorf("a request with Content-Encoding %q returned %d %.100q, want %d %.100q", c.coding, status, body, c.status, c.want)
		}
	}
}

func reserveUnlimited(int64) error { return nil }

// compressWithAllEncodings compresses text with every supported content encoding, including the raw
// deflate format that some clients send.
func compressWithAllEncodings(t testing.TB, text []byte) map[string][]byte {
	t.Helper()
	out := map[string][]byte{"identity": text}
	for name, open := range map[string]func(io.Writer) (io.WriteCloser, error){
		"gzip":    func(w io.Writer) (io.WriteCloser, error) { return gzip.NewWriter(w), nil },
		"deflate": func(w io.Writer) (io.WriteCloser, error) { return zlib.NewWriter(w), nil },
		"Deflate": func(w io.Writer) (io.WriteCloser, error) { return flate.NewWriter(w, 6) },
		"zstd":    func(w io.Writer) (io.WriteCloser, error) { return zstd.NewWriter(w) },
	} {
		var b bytes.Buffer
		w, err := open(&b)
		if err == nil {
			_, err = w.Write(text)
		}
		if err != nil || w.Close() != nil {
			t.Fatal(err)
		}
		out[name] = b.Bytes()
	}
	return out
}

func TestDecompressHandlesEveryEncoding(t *testing.T) {
	text := bytes.Repeat([]byte(`{"model":"m"}`), 5000)
	for coding, body := range compressWithAllEncodings(t, text) {
		if got, err := decompress(coding, body, int64(len(text)), reserveUnlimited); err != nil || !bytes.Equal(got, text) {
			t.Errorf("decompress(%s) returned %d bytes, %v, want the original %d bytes", coding, len(got), err, len(text))
		}
		if coding == "identity" {
			continue
		}
		if _, err := decompress(coding, body, int64(len(text))-1, reserveUnlimited); !errors.Is(err, errDecompressedTooLarge) {
			t.Errorf("decompress(%s) of a body over the limit = %v, want errDecompressedTooLarge", coding, err)
		}
		if _, err := decompress(coding, body[:len(body)/2], 1<<20, reserveUnlimited); err == nil || errors.Is(err, errDecompressedTooLarge) {
			t.Errorf("decompress(%s) of a truncated body = %v, want a decoding error", coding, err)
		}
	}
	if _, err := decompress("br", nil, 1, reserveUnlimited); !errors.Is(err, errUnsupportedEncoding) {
		t.Errorf("decompress(br) = %v, want errUnsupportedEncoding", err)
	}
}

// TestDecompressionBombStopsAtSizeLimit checks the memory that is used for a body that would expand
// to 32 MiB.
func TestDecompressionBombStopsAtSizeLimit(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	for coding, body := range compressWithAllEncodings(t, make([]byte, 32<<20)) {
		if coding == "identity" {
			continue
		}
		limit := int64(0)
		_, err := decompress(coding, body, 1<<20, func(n int64) error { limit = max(limit, n); return nil })
		if !errors.Is(err, errDecompressedTooLarge) || limit > 1<<20+1 {
			t.Errorf("decompress(%s) = %v after reserving %d bytes, want errDecompressedTooLarge and at most 1 MiB + 1",
				coding, err, limit)
		}
	}
}

func FuzzBody(f *testing.F) {
	for coding, body := range compressWithAllEncodings(f, []byte(`{"model":"m"}`)) {
		f.Add(coding, body)
	}
	f.Fuzz(func(t *testing.T, coding string, body []byte) {
		if got, err := decompress(coding, body, 1000, reserveUnlimited); err == nil && len(got) > 1000 && len(got) > len(body) {
			t.Errorf("decompress() returned %d bytes, want at most the limit of 1000", len(got))
		}
	})
}
