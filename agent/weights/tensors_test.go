package weights

import (
	"encoding/binary"
	"errors"
	"fmt"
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

// object returns a JSON object with count members. The format of a member contains its number.
func object(format string, count int) string {
	members := make([]string, count)
	for i := range members {
		members[i] = fmt.Sprintf(format, i)
	}
	return "{" + strings.Join(members, ",") + "}"
}

func TestReadShapesEnforcesLimits(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	const tooMany = "the model has more than 1000000 tensors; save only the model's weights, without the optimizer state"
	const tooLong = "the name of a tensor or file is longer than 1024 bytes; save the model with shorter names"
	padded := safetensors("{}"+strings.Repeat(" ", 50<<20), 0)
	longName := strings.Repeat("a", 1025)
	for _, c := range []struct {
		files fstest.MapFS
		want  string
	}{
		{fstest.MapFS{"1.safetensors": padded, "2.safetensors": padded, "3.safetensors": padded},
			"the safetensors headers total more than 128 MiB at the file 3.safetensors; save only the model's weights, without large metadata"},
		{fstest.MapFS{"1.safetensors": safetensors(object(`"%d":{}`, maxTensors), 0), "2.safetensors": safetensors(`{"a":{}}`, 0)}, tooMany},
		{fstest.MapFS{indexFile: text(`{"weight_map":` + object(`"%d":"a"`, maxTensors+1) + "}")}, indexFile + " is not valid: " + tooMany},
		{fstest.MapFS{indexFile: text("{" + strings.Repeat(" ", maxHeaderBytes) + "}")}, indexFile + " is larger than 100 MiB; remove the entries that the model does not need"},
		{fstest.MapFS{indexFile: text(`{"weight_map":{"a":"` + longName + `"}}`)}, indexFile + " is not valid: " + tooLong},
		{fstest.MapFS{singleFile: safetensors(`{"`+longName+`":{}}`, 0)}, tooLong},
		{fstest.MapFS{singleFile: safetensors(`{"a":{"shape":[1`+strings.Repeat(",1", 16)+`]}}`, 0)}, "a tensor has more than 16 dimensions; save the tensor with fewer dimensions"},
		{fstest.MapFS{singleFile: safetensors(`{"a":{}`, 0)}, singleFile + " is not a safetensors file"},
	} {
		_, err := ReadShapes(c.files)
		if invalid, ok := errors.AsType[*InvalidError](err); !ok || invalid.Reason != c.want {
			t.Errorf("ReadShapes() = %v, want the InvalidError %q", err, c.want)
		}
	}
}

func TestShapesOfLargeModelAreReadAndStored(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	const tensors = 300_000
	const name = `"language_model.model.layers.60.mlp.experts.%d.down_proj.weight_scale_inv"`
	shapes, err := ReadShapes(fstest.MapFS{
		indexFile:       text(`{"weight_map":` + object(name+`:"1.safetensors"`, tensors) + "}"),
		"1.safetensors": safetensors(object(name+`:{"dtype":"F8_E4M3","shape":[7168,2048],"data_offsets":[0,8]}`, tensors), 8),
	})
	dir := DirOf(t.TempDir())
	if err := errors.Join(err, dir.Create(), dir.SaveShapes(shapes)); err != nil {
		t.Fatal(err)
	}
	if loaded, err := dir.LoadShapes(); err != nil || len(loaded) != tensors {
		t.Errorf("LoadShapes() returned %d tensors and %v, want %d tensors", len(loaded), err, tensors)
	}
}
