package importer

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	"llmos/test/harness/rig/mockhub"
	"llmos/transport/chunk"
)

func TestOnlyCopiesOfWeightsAreOmitted(t *testing.T) {
	// A file that starts with "-" must be omitted. The default size is 1000. "!" marks the GGUF file to serve.
	for _, c := range []struct{ name, quantization, files string }{
		{"safetensors", "", "config.json model.safetensors training_args.bin -pytorch_model.bin -tf_model.h5=1300 -flax_model.msgpack -rust_model.ot -model.onnx m.gguf"},
		{"only PyTorch", "", "pytorch_model-00001-of-00002.bin pytorch_model-00002-of-00002.bin pytorch_model.bin.index.json -tf_model.h5=2000"},
		{"other shard counts", "", "model-00001-of-00002.safetensors model-00002-of-00002.safetensors model.safetensors.index.json -pytorch_model-00001-of-00001.bin=2000 -pytorch_model.bin.index.json"},
		{"a missing shard", "", "model-00001-of-00002.safetensors pytorch_model.bin"},
		{"a missing index", "", "model-00001-of-00001.safetensors pytorch_model-00001-of-00001.bin pytorch_model.bin.index.json"},
		{"only an index", "", "model.safetensors.index.json pytorch_model.bin"},
		{"a projector", "", "projector.safetensors pytorch_model-00001-of-00002.bin pytorch_model-00002-of-00002.bin pytorch_model.bin.index.json"},
		{"other networks", "", "model.safetensors speech_tokenizer.onnx model.vocoder.pt vision_pytorch_model.bin"},
		{"other sizes", "", "model.safetensors pytorch_model.bin=2000 model.pt=4000 model.onnx=100"},
		{"no chain of similar sizes", "", "model.safetensors -pytorch_model.bin=1600 tf_model.h5=2500"},
		{"generic extensions", "", "data.bin data.h5 voice.pt voice.onnx"},
		{"equal names", "", "sd-v1.5.safetensors -sd-v1.5.ckpt sd-v1.5-ema.ckpt"},
		{"exports", "", "model.safetensors -onnx/model.onnx=10 -onnx/model.onnx_data onnx/model_int8.onnx onnx/vad.onnx -original/consolidated.00.pth=500 -original/consolidated.01.pth=500 original/tokenizer.model gguf/m.gguf"},
		{"other models in export directories", "", "model.safetensors onnx/model.onnx=100 original/model.safetensors original/encoder.pth"},
		{"only an export", "", "config.json onnx/model.onnx onnx/model.onnx_data"},
		{"a pipeline", "", "model.safetensors 2_Dense/pytorch_model.bin voices/a.pt"},
		{"precision variants", "", "unet/diffusion_pytorch_model.fp16.safetensors -unet/diffusion_pytorch_model.fp16.bin unet/diffusion_pytorch_model.bin -unet/diffusion_flax_model.msgpack"},
		{"an adapter", "", "adapter_model.safetensors -adapter_model.bin pytorch_model.bin"},
		{"the default quantization", "", "-m-Q8_0.gguf !m-Q4_K_M-00001-of-00002.gguf m-Q4_K_M-00002-of-00002.gguf mmproj-f16.gguf -BF16/m-BF16-00001-of-00001.gguf -m-UD-IQ2_XXS.gguf"},
		{"several GGUF models", "", "codec-f16.gguf -m-1b.Q8_0.gguf !m-1b.Q4_K_M.gguf m-7b.Q4_K_M.gguf draft/m-1b.Q2_K.gguf projector.safetensors"},
		{"a selected quantization", "f16", "-model.safetensors -m-BF16.gguf !m-F16.gguf -m-Q4_K_M.gguf codec-Q4_K_M.gguf tokenizer.onnx"},
	} {
		var files, want []hubFile
		var wantGGUF string
		for field := range strings.FieldsSeq(c.files) {
			name, size, _ := strings.Cut(field, "=")
			f := hubFile{Path: strings.TrimLeft(name, "-!")}
			f.Size, _ = strconv.ParseInt(cmp.Or(size, "1000"), 10, 64)
			if files = append(files, f); name[0] != '-' {
				want = append(want, f)
			}
			if name[0] == '!' {
				wantGGUF = f.Path
			}
		}
		got, omitted, err := splitDuplicateWeights(files, c.quantization)
		if err != nil || !slices.Equal(got, want) || len(got)+len(omitted) != len(files) {
			t.Errorf("%s: splitDuplicateWeights() = %v, %v, %v; want to keep %v", c.name, got, omitted, err, want)
		}
		if gguf := findGGUFModel(got, "", c.quantization); gguf != wantGGUF {
			t.Errorf("%s: findGGUFModel() = %q, want %q", c.name, gguf, wantGGUF)
		}
	}
}

func TestListOfOmittedFilesIsBounded(t *testing.T) {
	s := hubSelection{files: []hubFile{{Path: "config.json"}}}
	for i := range 100 {
		s.omitted = slices.Insert(s.omitted, i, hubFile{Path: fmt.Sprintf("pytorch_model-%05d-of-00100.bin", i+1)})
		s.omitted = append(s.omitted, hubFile{Path: fmt.Sprintf("%d/tf_model.h5", i)})
	}
	paths := new(hubImport).describe(s).OmittedPaths
	if len(paths) != maxOmittedPaths+1 || paths[0] != "pytorch_model-*-of-00100.bin" || paths[1] != "0/tf_model.h5" || paths[maxOmittedPaths] != "..." {
		t.Errorf("describe() lists %q, want one pattern for the shards, further files and an ellipsis", paths)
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
		r := downloadRequest{URL: "hf://datasets/acme/rows@refs/pr/1", retrier: instantRetrier()}
		r.retrier.sleep = func(_ context.Context, d time.Duration) error { delays = append(delays, d); return nil }
		c, err := r.resolveHub(t.Context(), hub.URL)
		if err == nil {
			_, err = c.Download(t.Context(), newImportStore(t, 0).BeginImport(t.TempDir(), "", chunk.Uploader{}))
		}
		return err
	}
	expectError := func(want string) {
		t.Helper()
		if err := fetch(); err == nil || !strings.Contains(fault.From(err).Fault.Message, want) {
			t.Errorf("the Hugging Face import returned %v, want an error that contains %q", err, want)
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
		t.Errorf("a rate-limited import returned %v after the delays %v, want success after 70s and 55s", err, delays)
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
