package content

import (
	"os"
	"path"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

func TestFindModelFiles(t *testing.T) {
	const noModel = "the checkpoint has no .safetensors file; save the model with save_pretrained"
	for _, c := range []struct{ files, entry, want string }{
		{"s/config.json s/model.safetensors s/optimizer.pt s/optimizer.safetensors s/tokenizer.model s/trainer_state.json s/training_args.bin", "s", "s/config.json s/model.safetensors s/tokenizer.model"},
		{"s/actor/hf/config.json s/actor/hf/model.safetensors s/shard.safetensors", "s", "s/actor/hf/config.json s/actor/hf/model.safetensors"},
		{"t/step-1/model.safetensors t/step-10/model.safetensors", "t/step-10", "t/step-10/model.safetensors"},
		{"t/config.json t/step-1.safetensors t/step-2.safetensors", "t/step-2.safetensors", "t/config.json t/step-2.safetensors=model.safetensors"},
		{"t/m-1-of-2.safetensors t/m-2-of-2.safetensors", "t/m-2-of-2.safetensors", "t/m-1-of-2.safetensors t/m-2-of-2.safetensors"},
		{"t/step-1/model.safetensors t/step-2/model.pt", "t/step-2", noModel},
		{"t/step-1/model.safetensors t/step-2.pt", "t/step-2.pt", noModel},
		{"t/m-1-of-2.safetensors t/m-2-of-2.safetensors t/step-1.safetensors", "t/m-1-of-2.safetensors", "t/m-1-of-2.safetensors t/m-2-of-2.safetensors"},
		{"s/a/model.safetensors s/b/model.safetensors", "s", "s/a/model.safetensors"},
	} {
		m := treeManifestOf(t, strings.Fields(c.files))
		pieces, problem := findModelFiles(m, &pb.ExtractWeightsRequest{EntryPath: c.entry})
		var got []string
		for _, p := range pieces {
			source := strings.TrimPrefix(p.BasePath, savetree.StoredPath("")+"/")
			got = append(got, strings.TrimSuffix(source+"="+path.Base(p.Path), "="+path.Base(source)))
		}
		if strings.Join(got, " ")+problem != c.want {
			t.Errorf("findModelFiles(%q, %q) = %q, %q, want %q", c.files, c.entry, got, problem, c.want)
		}
	}
}

// treeManifestOf returns the manifest of a part whose files contain their own names.
func treeManifestOf(t *testing.T, names []string) *chunk.Manifest {
	dir := t.TempDir()
	for _, name := range names {
		file := path.Join(dir, savetree.FilesDir, name)
		failOnError(t, os.MkdirAll(path.Dir(file), 0o755))
		failOnError(t, os.WriteFile(file, []byte(name), 0o644))
	}
	list, err := dirtree.Local(dir).Walk(t.Context(), chunk.TreeName, nil)
	failOnError(t, err)
	files, err := list.Hash(t.Context(), nil)
	failOnError(t, err)
	return files.Manifest()
}
