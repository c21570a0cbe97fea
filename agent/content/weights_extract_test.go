package content

import (
	"path"
	"slices"
	"strings"
	"testing"

	"llmos/transport/chunk"
)

func TestFindModelFiles(t *testing.T) {
	for _, c := range []struct{ files, entry, want string }{
		{"s/config.json s/model.safetensors s/optimizer.pt s/optimizer.safetensors s/tokenizer.model s/trainer_state.json s/training_args.bin", "s", "s/config.json s/model.safetensors s/tokenizer.model"},
		{"s/actor/hf/config.json s/actor/hf/model.safetensors s/shard.safetensors", "s", "s/actor/hf/config.json s/actor/hf/model.safetensors"},
		{"t/step-1/model.safetensors t/step-10/model.safetensors", "t/step-10", "t/step-10/model.safetensors"},
		{"t/config.json t/step-1.safetensors t/step-2.safetensors", "t/step-2.safetensors", "t/config.json t/step-2.safetensors=model.safetensors"},
		{"t/m-1-of-2.safetensors t/m-2-of-2.safetensors", "t/m-2-of-2.safetensors", "t/m-1-of-2.safetensors t/m-2-of-2.safetensors"},
		{"t/step-1/model.safetensors t/step-2/model.pt", "t/step-2", ""},
		{"t/step-1/model.safetensors t/step-2.pt", "t/step-2.pt", ""},
	} {
		m := &chunk.Manifest{}
		for _, name := range slices.Sorted(strings.FieldsSeq(c.files)) {
			m.Entries = append(m.Entries, chunk.Entry{Path: name})
		}
		var got []string
		for _, p := range findModelFiles(m, c.entry) {
			got = append(got, strings.TrimSuffix(m.Entries[p.File].Path+"="+path.Base(p.Path), "="+path.Base(m.Entries[p.File].Path)))
		}
		if strings.Join(got, " ") != c.want {
			t.Errorf("findModelFiles(%q, %q) = %q, want %q", c.files, c.entry, got, c.want)
		}
	}
}
