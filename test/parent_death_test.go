package test

import (
	"go/ast"
	"testing"
)

// TestDaemonsSetParentDeathSignalOnlyInChildproc prevents children that the kernel kills when an
// arbitrary thread exits. The shim forks its task from a thread that lives as long as the task.
func TestDaemonsSetParentDeathSignalOnlyInChildproc(t *testing.T) {
	for _, s := range repositorySources(t) {
		if s.test || isWithinDir(s.dir, "test") || s.dir == "agent/childproc" || s.path == "agent/exec/fork_thread.go" {
			continue
		}
		for node := range ast.Preorder(s.file) {
			if name, ok := node.(*ast.Ident); ok && name.Name == "Pdeathsig" {
				t.Errorf("%s sets Pdeathsig, want a call to childproc.Start", s.path)
			}
		}
	}
}
