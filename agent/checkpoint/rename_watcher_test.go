package checkpoint

import (
	"maps"
	"slices"
	"testing"
	"time"
)

func TestRenameInSubdirectoryFinishesOnlyNumberedDirectory(t *testing.T) {
	d := newTrackedDir(t)
	dir := TreeDir{Root: d.root, Path: "out"}
	d.failOnError(d.root.MkdirAll("out/weights", 0o755))
	w, err := WatchRenames(d.root, "out")
	d.failOnError(err)
	defer w.Close()
	scan, err := d.Scan(dir, &Observation{Now: time.Now()})
	d.failOnError(err)
	for _, name := range scan.Containers {
		d.failOnError(w.Watch(name))
	}

	d.writeFile("weights/tmp/model.safetensors", "weights")
	d.failOnError(d.root.Rename("out/weights/tmp", "out/weights/step-1"))
	scan, err = d.Scan(dir, &Observation{Now: time.Now(), Renames: w.Renames()})
	d.failOnError(err)
	if plan := d.Plan(scan).Tree; plan == nil || plan.Primary.Path != "weights/step-1" {
		t.Errorf("the plan is %+v, want a tree with weights/step-1", plan)
	}

	d.writeFile("weights/tmp/part", "part")
	d.failOnError(d.root.Rename("out/weights/tmp/part", "out/weights/step-2.pt"))
	d.failOnError(d.root.Rename("out/weights/tmp", "out/weights/tokenizer"))
	if got := slices.Sorted(maps.Keys(w.Renames())); !slices.Equal(got, []string{"weights/step-1"}) {
		t.Errorf("Renames() has %q, want only weights/step-1", got)
	}
}
