// Package jobs checks that the example job files are valid.
package jobs

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/server/jobspec"
)

func TestExampleJobFilesAreValid(t *testing.T) {
	paths, err := filepath.Glob("*.yaml")
	if err != nil || len(paths) < 7 {
		t.Fatalf("Glob() = %v, %v; want at least 7 example files", paths, err)
	}
	for _, path := range append(paths, "grpo/grpo.yaml", "pytorch/train.yaml") {
		src, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if path == "queues.yaml" {
			if queues, err := jobspec.ParseQueues(path, src); err != nil || len(queues) != 4 {
				t.Errorf("ParseQueues(%s) returned %d queues, %v; want 4 queues", path, len(queues), err)
			}
			continue
		}
		absolute, err := filepath.Abs(path)
		if err != nil {
			t.Fatal(err)
		}
		spec, err := jobspec.Parse(absolute, src)
		if err != nil {
			t.Errorf("%s: %v", path, err)
			continue
		}
		if path == "charlm.yaml" {
			role := spec.Roles[0]
			root, err := filepath.Abs("../..")
			if err != nil {
				t.Fatal(err)
			}
			if role.Workdir != root || strings.Join(role.Command[:1], " ") != "bin/charlm" || role.Count != 4 || role.Resources.Gpus != 1 || spec.Retries != 3 {
				t.Errorf("Parse(%s) = %+v, want 4 bin/charlm tasks in the repository root, with 1 GPU each and 3 retries", path, spec)
			}
		}
	}
}
