package checkpoint

import (
	"cmp"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// treeOfSaves returns a part with entries of the form PATH or PATH:FILE,FILE. The entries were
// written a minute apart, except for an entry with the prefix "+". FILE=TEXT sets the content.
func treeOfSaves(t *testing.T, saves string) (*chunk.Manifest, *savetree.Index) {
	d := newTrackedDir(t)
	x := &savetree.Index{}
	var now int64
	for save := range strings.FieldsSeq(strings.ReplaceAll(saves, "@", SingleWeightsFile)) {
		save, isNear := strings.CutPrefix(save, "+")
		now++
		if !isNear {
			now += int64(time.Minute)
		}
		name, files, _ := strings.Cut(save, ":")
		e := savetree.Entry{Path: name, Kind: savetree.Save, Began: now, Written: now}
		e.Step, e.Series = labelAndSeries(name)
		for file := range strings.SplitSeq(files, ",") {
			file, text, _ := strings.Cut(path.Join(name, file), "=")
			d.writeFile(savetree.StoredPath(file), cmp.Or(text, file))
			e.Files = append(e.Files, savetree.File{Path: file})
		}
		x.Entries = append(x.Entries, e)
	}
	list, err := dirtree.Local(path.Join(d.root.Name(), "out", chunk.TreeName)).Walk(t.Context(), chunk.TreeName, nil)
	d.failOnError(err)
	files, err := list.Hash(t.Context(), nil)
	d.failOnError(err)
	return files.Manifest(), x
}

func describeModel(m *Model) string {
	if m == nil {
		return ""
	}
	return cmp.Or(m.Problem, ModelLoadPath(m.Path))
}

func TestFindTreeModels(t *testing.T) {
	several := func(names string) string {
		return "the checkpoint has several models (" + names + "); select one with checkpoint.model in the training job"
	}
	for _, c := range []struct{ saves, primary, patterns, model, final string }{
		{"step-1:@ step-2:@,ema/@", "step-2", "", "step-2", ""},
		{"step-1:@,hf/@,hf/config.json", "step-1", "", "step-1/hf", ""},
		{"w/step-1:@ s/step-1:o.pt w/step-2:@ s/step-2:optimizer.safetensors", "s/step-2", "", "w/step-2", ""},
		{"w/step-1:@ s/step-2:o.pt", "s/step-2", "", "", ""},
		{"step-1.safetensors step-2.safetensors state-2.pt", "state-2.pt", "", "step-2.safetensors", ""},
		{"epoch-1/step-5:@ epoch-2/step-5:@", "epoch-2/step-5", "", "epoch-2/step-5", ""},
		{"model:@ +step-1:o.pt", "step-1", "", "model", ""},
		{"reference:@ step-1:o.pt", "step-1", "", "", ""},
		{"step-1:@ best:@", "step-1", "", "step-1", ""},
		{"step-1:@=same latest:@=same", "step-1", "", "step-1", ""},
		{"step-1:@ final:@", "step-1", "", "step-1", "final"},
		{"final:@ step-2:@", "step-2", "", "step-2", ""},
		{"latest:@ +final:@", "final", "", "final", ""},
		{"step-1:@ @", "step-1", "", "step-1", "."},
		{"@ +step-1:@", "step-1", "", "step-1", ""},
		{"step-1:@ model-1-of-2.safetensors model-2-of-2.safetensors", "step-1", "", "step-1", "."},
		{"step-1:@ ema:@", "step-1", "", "step-1", ""},
		{"step-1:@ merged:@,config.json", "step-1", "", "step-1", ""},
		{"w/step-1:@ s/step-1:o.pt ema:@", "s/step-1", "", "w/step-1", ""},
		{"@ state-1.pt ema:@", "state-1.pt", "", ".", ""},
		{"step-1:o.pt model:@", "step-1", "", "model", ""},
		{"reward_final:@ +step-2:@", "step-2", "", "step-2", ""},
		{"step-1:@,config.json final_adapter:adapter_@", "step-1", "", "step-1", ""},
		{"step-1:@,config.json final_adapter:adapter_@", "step-1", "step-* final*", "step-1", "final_adapter"},
		{"step-1:adapter_@ final_adapter:adapter_@", "step-1", "", "step-1", "final_adapter"},
		{"step-1:@ final_a:@ final_b:@", "step-1", "", "step-1", ""},
		{"step-1:actor/@,critic/@", "step-1", "", "step-1/actor", ""},
		{"step-1:actor/@,critic/@", "step-1", "step-1/*", several("step-1/actor, step-1/critic"), ""},
		{"a/step-1:@ b/step-1:@ s/step-1:o.pt", "s/step-1", "", several("a/step-1, b/step-1"), ""},
		{"step-1:actor/hf/@,critic/@", "step-1", "", "step-1/critic", ""},
		{"actor/step-1:@ critic/step-1:@", "critic/step-1", "", "critic/step-1", ""},
		{"step-1:@ final:a/@,b/@", "step-1", "", "step-1", "final/a"},
		{"actor/step-1:@ critic/step-1:@ merged:@", "critic/step-1", "actor/* ./merged/", "actor/step-1", "merged"},
		{"best:@ step-2:@", "step-2", "best", "best", ""},
		{"step-1:@", "step-1", "hf", "no model of the checkpoint matches checkpoint.model (hf); " +
			"name a directory with .safetensors files, relative to checkpoint.path", ""},
	} {
		m, x := treeOfSaves(t, c.saves)
		x.Primary = c.primary
		at := slices.IndexFunc(x.Entries, func(e savetree.Entry) bool { return e.Path == c.primary })
		model, final := FindTreeModels(m, x, &x.Entries[at], strings.Fields(c.patterns))
		if describeModel(model) != c.model || describeModel(final) != c.final {
			t.Errorf("FindTreeModels(%q, %q) = %q, %q, want %q, %q", c.saves, c.patterns, describeModel(model), describeModel(final), c.model, c.final)
		}
	}
}

func TestIdenticalFinalModelHasSameSum(t *testing.T) {
	m, x := treeOfSaves(t, "step-1:@=w,config.json=c,optimizer.pt final:@=w,config.json=c,all_results.json")
	x.Primary = "step-1"
	model, final := FindTreeModels(m, x, &x.Entries[0], nil)
	if !slices.Equal(model.Sum, final.Sum) {
		t.Errorf("the final model has the sum %x, want %x", final.Sum, model.Sum)
	}
}
