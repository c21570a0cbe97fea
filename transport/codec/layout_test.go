package codec

import (
	"archive/zip"
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// filePart is one part of a synthetic file. It holds either generated numbers of type t or literal
// text.
type filePart struct {
	t    DType
	size int
	text string
}

func assembleFile(pieces ...filePart) []byte {
	var file []byte
	for i, p := range pieces {
		if p.text != "" {
			file = append(file, p.text...)
		} else {
			file = append(file, syntheticWeights(p.t, p.size, uint64(i))...)
		}
	}
	return file
}

func safetensorsFile(header string, pieces ...filePart) []byte {
	header += strings.Repeat(" ", -len(header)&7)
	file := binary.LittleEndian.AppendUint64(nil, uint64(len(header)))
	return append(append(file, header...), assembleFile(pieces...)...)
}

func ggufFile(t *testing.T) []byte {
	t.Helper()
	var b []byte
	u32 := func(v uint32) { b = binary.LittleEndian.AppendUint32(b, v) }
	u64 := func(v uint64) { b = binary.LittleEndian.AppendUint64(b, v) }
	text := func(s string) { u64(uint64(len(s))); b = append(b, s...) }
	b = append(b, "GGUF"...)
	u32(3)
	u64(3) // number of tensors
	u64(3) // number of metadata keys
	text("general.alignment")
	u32(4)
	u32(64)
	text("tokenizer.ggml.tokens")
	u32(9)
	u32(8)
	u64(2)
	text("a")
	text("a rather long token, longer than any name that matters to a reader of headers")
	text("scores")
	u32(9)
	u32(6)
	u64(5)
	b = append(b, make([]byte, 20)...)
	tensor := func(name string, kind uint32, offset uint64, dims ...uint64) {
		text(name)
		u32(uint32(len(dims)))
		for _, d := range dims {
			u64(d)
		}
		u32(kind)
		u64(offset)
	}
	tensor("token_embd", 1, 0, 256, 512)       // This tensor is 256 KiB of fp16.
	tensor("blk.0", 8, 256<<10, 1024, 128)     // This tensor has the quantized type q8_0.
	tensor("output", 30, 512<<10, 1024, 2, 64) // This tensor is 256 KiB of bf16.
	b = append(b, make([]byte, -len(b)&63)...)
	return append(b, assembleFile(filePart{t: FP16, size: 256 << 10}, filePart{t: BF16, size: 512 << 10})...)
}

func zipArchiveFile(t *testing.T) []byte {
	t.Helper()
	var file bytes.Buffer
	w := zip.NewWriter(&file)
	for i, p := range []filePart{{text: "a pickle"}, {t: BF16, size: 300 << 10}, {t: BF16, size: 20 << 10}, {t: FP32, size: 400 << 10}} {
		entry, err := w.CreateHeader(&zip.FileHeader{Name: fmt.Sprintf("archive/data/%d", i), Method: zip.Store})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := entry.Write(assembleFile(p)); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return file.Bytes()
}

// formatDetectedLayout detects a file's layout and formats it on one line, with sizes rounded to
// KiB.
func formatDetectedLayout(file []byte) string {
	line := ""
	for _, s := range DetectLayout(bytes.NewReader(file), int64(len(file))) {
		line += fmt.Sprintf("%v %d, ", s.DType, (s.Size+512)>>10)
	}
	return line
}

func TestTensorTypesAreDetectedInModelFiles(t *testing.T) {
	const header = `{"__metadata__":{"format":"pt"},` +
		`"a":{"dtype":"BF16","shape":[1],"data_offsets":[0,204800]},` +
		`"norm":{"dtype":"F32","shape":[1],"data_offsets":[204800,208896]},` +
		`"b":{"dtype":"BF16","shape":[1],"data_offsets":[208896,413696]},` +
		`"ids":{"dtype":"I64","shape":[1],"data_offsets":[413696,515696]},` +
		`"c":{"dtype":"F32","shape":[1],"data_offsets":[515696,617696]}}`
	data := []filePart{{t: BF16, size: 413696}, {t: Bytes, size: 102000}, {t: FP32, size: 102000}}
	cases := []struct {
		name string
		file []byte
		want string
	}{
		{"nothing", nil, ""},
		{"safetensors", safetensorsFile(header, data...), "bf16 404, bytes 100, fp32 100, "},
		{"safetensors, cut", safetensorsFile(header, data...)[:600000], "bytes 586, "},
		{"safetensors, overlapping", safetensorsFile(`{"a":{"dtype":"F32","data_offsets":[0,90000]},"b":{"dtype":"F16","data_offsets":[80000,100000]}}`,
			filePart{t: FP32, size: 100000}), "bytes 98, "},
		{"gguf", ggufFile(t), "fp16 256, bytes 256, bf16 256, "},
		{"gguf, cut", ggufFile(t)[:300], "bytes 0, "},
		{"archive", zipArchiveFile(t), "bf16 320, fp32 400, "},
		{"archive, cut", zipArchiveFile(t)[:400<<10], "bytes 400, "},
		{"text", assembleFile(filePart{t: Bytes, size: 3 << 20}), "bytes 3072, "},
		{"raw fp32 after an odd head", assembleFile(filePart{text: "odd"}, filePart{t: FP32, size: 5 << 20}), "bytes 0, fp32 5120, "},
		{"raw bf16, then fp16", assembleFile(filePart{t: BF16, size: 2 << 20}, filePart{t: FP16, size: 3 << 20}), "bf16 2048, fp16 3072, "},
	}
	for _, c := range cases {
		if got := formatDetectedLayout(c.file); got != c.want {
			t.Errorf("%s: DetectLayout() = %q, want %q", c.name, got, c.want)
		}
	}
}

// FuzzLayout checks that the detected spans cover the whole file without gaps, whatever the file's
// header claims.
func FuzzLayout(f *testing.F) {
	f.Add(safetensorsFile(`{"a":{"dtype":"F32","data_offsets":[0,90000]}}`, filePart{t: FP32, size: 90000}))
	f.Add([]byte("GGUF\x03\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00"))
	f.Add(assembleFile(filePart{t: BF16, size: 9000}))
	f.Fuzz(func(t *testing.T, file []byte) {
		spans := DetectLayout(bytes.NewReader(file), int64(len(file)))
		end := int64(0)
		for _, s := range spans {
			if s.Offset != end || s.Size <= 0 {
				t.Fatalf("DetectLayout() = %+v, want contiguous non-empty spans", spans)
			}
			end += s.Size
		}
		if end != int64(len(file)) || slices.ContainsFunc(spans, func(s Span) bool { return s.DType >= numDTypes }) {
			t.Fatalf("DetectLayout() = %+v, want spans of valid types that cover %d bytes", spans, len(file))
		}
	})
}
