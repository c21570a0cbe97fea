package checkpoint

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

func TestRotationOfOneSeriesKeepsWholeSaves(t *testing.T) {
	d := newTrackedDir(t)
	d.Keep = 1
	for step := 1; step <= 3; step++ {
		d.advanceFileClock()
		d.writeFile(fmt.Sprintf("model_%d00.pt", step), minimalTorchFile)
		d.writeFile(fmt.Sprintf("optim_%d00.pt", step), minimalTorchFile)
		d.scanAfter(time.Minute)
	}
	d.failOnError(d.root.Remove("out/model_100.pt"))
	d.scanAfter(time.Minute)
	stored := d.scanAfter(2 * time.Minute)
	slices.Sort(stored)
	if want := []string{"model_200.pt", "model_300.pt", "optim_200.pt", "optim_300.pt"}; !slices.Equal(stored, want) {
		t.Errorf("the tree has %q, want %q", stored, want)
	}
}
