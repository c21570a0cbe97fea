package content

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	"llmos/test/rig/mockhub"
)

func TestDuplicateWeightsAreDropped(t *testing.T) {
	// A file that starts with "-" must be dropped. A file that starts with "~" is small.
	for _, c := range []struct{ name, quantization, files string }{
		{"safetensors", "", "config.json model.safetensors training_args.bin -pytorch_model.bin -pytorch_model.bin.index.json -tf_model.h5 -flax_model.msgpack -rust_model.ot -m.gguf -onnx/model.onnx -original/consolidated.00.pth -original/params.json"},
		{"only PyTorch", "", "pytorch_model-00001-of-00002.bin pytorch_model-00002-of-00002.bin pytorch_model.bin.index.json -tf_model.h5"},
		{"only an export", "", "config.json onnx/model.onnx onnx/model.onnx_data"},
		{"a pipeline", "", "model.safetensors 2_Dense/pytorch_model.bin voices/a.pt"},
		{"an adapter", "", "adapter_model.safetensors -adapter_model.bin pytorch_model.bin"},
		{"an extra layer", "", "~head.safetensors pytorch_model.bin"},
		{"the default quantization", "", "-m-Q8_0.gguf m-Q4_K_M-00001-of-00002.gguf m-Q4_K_M-00002-of-00002.gguf mmproj-f16.gguf"},
		{"a selected quantization", "f16", "-model.safetensors -m-BF16.gguf m-F16.gguf -m-Q4_K_M.gguf"},
	} {
		var files, want []hubFile
		for name := range strings.FieldsSeq(c.files) {
			f := hubFile{Path: strings.TrimLeft(name, "-~"), Size: 1 << 30}
			if name[0] == '~' {
				f.Size = 1 << 10
			}
			if files = append(files, f); name[0] != '-' {
				want = append(want, f)
			}
		}
		if got, err := dropDuplicateWeights(files, c.quantization); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: got %v, %v; want %v", c.name, got, err, want)
		}
	}
}

func TestHubImportHandlesFaults(t *testing.T) {
	hub, dir := mockhub.Start(), t.TempDir()
	defer hub.Close()
	write := func(name, text string) {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("notes.txt", "good")
	write("rows.parquet", "good")
	if _, err := hub.Add(mockhub.Repo{ID: "datasets/acme/rows", Dir: dir, Branch: "refs/pr/1"}); err != nil {
		t.Fatal(err)
	}
	var delays []time.Duration
	fetch := func() error {
		r := downloadRequest{URL: "hf://datasets/acme/rows@refs/pr/1", maxBytes: 100, retrier: instantRetrier()}
		r.retrier.sleep = func(_ context.Context, d time.Duration) error { delays = append(delays, d); return nil }
		c, err := r.resolveHub(t.Context(), hub.URL)
		if err == nil {
			_, err = c.download(t.Context(), t.TempDir())
		}
		return err
	}
	expectError := func(want string) {
		t.Helper()
		if err := fetch(); err == nil || !strings.Contains(fault.From(err).Fault.Message, want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}

	limits := make(chan [2]string, 2)
	limits <- [2]string{"Retry-After", "70"}
	limits <- [2]string{"RateLimit", `"api";r=0;t=55`}
	close(limits)
	hub.Intercept(func(w http.ResponseWriter, _ *http.Request) bool {
		header, limited := <-limits
		if limited {
			w.Header().Set(header[0], header[1])
			w.WriteHeader(http.StatusTooManyRequests)
		}
		return limited
	})
	if err := fetch(); err != nil || !slices.Equal(delays, []time.Duration{70 * time.Second, 55 * time.Second}) {
		t.Errorf("a rate-limited import returned %v after the delays %v", err, delays)
	}
	for _, name := range []string{"notes.txt", "rows.parquet"} {
		write(name, "evil")
		expectError(fmt.Sprintf("file %q of hf://datasets/acme/rows@refs/pr/1: the checksum is", name))
		write(name, "too long")
		expectError("larger than the 4 bytes that the hub lists")
		write(name, "good")
	}
	for _, path := range []string{"../x", "/x", "a//b", `a\b`} {
		hub.Intercept(func(w http.ResponseWriter, r *http.Request) bool {
			isTree := strings.Contains(r.URL.Path, "/tree/")
			if isTree {
				fmt.Fprintf(w, `[{"type": "file", "path": %q}]`, path)
			}
			return isTree
		})
		expectError("unsafe path")
	}
}
