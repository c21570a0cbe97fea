package weights

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"testing/fstest"
)

func safetensors(header string, dataBytes int) *fstest.MapFile {
	return &fstest.MapFile{Data: append(append(binary.LittleEndian.AppendUint64(nil, uint64(len(header))), header...), make([]byte, dataBytes)...)}
}

func text(s string) *fstest.MapFile { return &fstest.MapFile{Data: []byte(s)} }

func TestCheck(t *testing.T) {
	const a, b = `"a":{"dtype":"F32","shape":[2],"data_offsets":[0,8]}`, `"b":{"dtype":"F32","shape":[2],"data_offsets":[0,8]}`
	const index = `{"weight_map":{"a":"1.safetensors","b":"2.safetensors"}}`
	both := safetensors("{"+a+","+b+`,"__metadata__":{"format":"pt"}}`, 8)
	base := Shapes{"a": {2}, "b": {2}, "lm_head.weight": {4}, "rotary_emb.inv_freq": {1}}
	for name, c := range map[string]struct {
		files fstest.MapFS
		want  string
	}{
		"one file":        {fstest.MapFS{singleFile: both, "other.safetensors": text("x")}, ""},
		"shards":          {fstest.MapFS{indexFile: text(index), "1.safetensors": safetensors("{"+a+"}", 8), "2.safetensors": safetensors("{"+b+"}", 8)}, ""},
		"missing shard":   {fstest.MapFS{indexFile: text(index), "1.safetensors": both}, "the file 2.safetensors is missing"},
		"shard elsewhere": {fstest.MapFS{indexFile: text(`{"weight_map":{"a":"../x"}}`)}, "the file ../x is missing"},
		"broken index":    {fstest.MapFS{indexFile: text("{")}, indexFile + " is not valid"},
		"missing tensor":  {fstest.MapFS{singleFile: safetensors("{"+a+"}", 8)}, "1 of 4 tensors are missing, such as b"},
		"untied head":     {fstest.MapFS{singleFile: both, "config.json": text(`{"tie_word_embeddings":false}`)}, "such as lm_head.weight"},
		"other shape":     {fstest.MapFS{singleFile: safetensors("{"+a+`,"b":{"shape":[1,2],"data_offsets":[0,8]}}`, 8)}, "tensor b has changed from [2] to [1 2]"},
		"truncated":       {fstest.MapFS{singleFile: safetensors("{"+a+","+b+"}", 7)}, "is truncated"},
		"empty file":      {fstest.MapFS{singleFile: text("")}, "is not a safetensors file"},
		"git pointer":     {fstest.MapFS{singleFile: text("version 1\noid sha256:0\n")}, "is not a safetensors file"},
		"no weights":      {fstest.MapFS{"pytorch_model.bin": text("x")}, "2 of 4 tensors are missing"},
	} {
		err := Check(c.files, base)
		if _, isInvalid := errors.AsType[*InvalidError](err); c.want == "" && err != nil || c.want != "" && (!isInvalid || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: Check() = %v, want an InvalidError with %q, or none if that is empty", name, err, c.want)
		}
	}
	if err := Check(fstest.MapFS{"model.gguf": text("x")}, Shapes{}); err != nil {
		t.Errorf("Check() of a model in another format = %v, want nil", err)
	}
}
