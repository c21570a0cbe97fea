package cgroup

import (
	"os"
	"path/filepath"
	"testing"
)

// TestDisabledControllersAreReenabledForNewCgroup uses plain directories to simulate a hierarchy in
// which another program has cleared cgroup.subtree_control in the node's cgroup.
func TestDisabledControllersAreReenabledForNewCgroup(t *testing.T) {
	h := Hierarchies{Unified: t.TempDir()}
	first := Create(h, FirstGroupName(RootName+"/n-1/slot"))
	node := filepath.Dir(first.Dir)
	for name, text := range map[string]string{"cgroup.controllers": "memory", "cgroup.subtree_control": ""} {
		if err := os.WriteFile(filepath.Join(node, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	next := first.ReplaceWithSibling(NextGroupName(first.name))
	if isDir(first.Dir) || !isDir(next.Dir) || filepath.Dir(next.Dir) != node {
		t.Errorf("ReplaceWithSibling() went from %s to %s, want the old cgroup removed and a new sibling", first.Dir, next.Dir)
	}
	if told, err := os.ReadFile(filepath.Join(node, "cgroup.subtree_control")); string(told) != "+memory" {
		t.Errorf("the node's cgroup.subtree_control is %q (error %v), want \"+memory\"", told, err)
	}
}
