package dirtree

import (
	"io/fs"
	"os"
	"slices"
	"testing"
)

func TestChangesReplaceAndDeleteEntries(t *testing.T) {
	dest := createTree(t, map[string]string{"gone/sub/x": "old", "kept/a": "old", "kept/b": "old", "replaced/c": "old"})
	l := list(t, createTree(t, map[string]string{"kept/a": "new", "replaced": "new"}))
	l.AddDeletions(slices.Values([]string{"gone", "gone/sub", "replaced/c"}))
	mustSucceed(t, read(t, hash(t, l)).Extract(t.Context(), dest, ExtractOptions{Update: true, Replace: true}))
	checkFiles(t, dest, map[string]string{"kept/a": "new", "kept/b": "old", "replaced": "new"})
}

func TestUpdateSeparatesFilesThatAreNoLongerHardLinks(t *testing.T) {
	dir := tempDir(t)
	runScript(t, dir, "mkdir old new; echo text >old/a; ln old/a old/b; cp -p old/a new/a; cp -p old/a new/b")
	o := ExtractOptions{Update: true, IsCurrent: func(*Entry, *Reader) bool { return true }}
	mustSucceed(t, read(t, hash(t, list(t, dir+"/new"))).Extract(t.Context(), dir+"/old", o))
	checkCopy(t, dir+"/old", dir+"/new")
}

func TestUpdateKeepsOnlyTheSetgidBitOfTheDestination(t *testing.T) {
	tree := read(t, hash(t, list(t, createTree(t, map[string]string{"sub/file": "x"}))))
	for script, want := range map[string]fs.FileMode{"chmod g+s .": fs.ModeSetgid, "mkdir sub; chmod g+s,+t sub": 0} {
		dest := tempDir(t)
		runScript(t, dest, script)
		mustSucceed(t, tree.Extract(t.Context(), dest, ExtractOptions{Update: true}))
		if got := stat(t, dest+"/sub").Mode() & (fs.ModeSetgid | fs.ModeSticky); got != want {
			t.Errorf("after %q, the updated directory has the bits %v, want %v", script, got, want)
		}
	}
}

func TestUpdateWritesThroughNoLink(t *testing.T) {
	outside := createTree(t, map[string]string{"file": "secret", "other": "secret"})
	dest := createTree(t, map[string]string{"dir": "-> " + outside, "file": "-> " + outside + "/file", "extra": "-> " + outside})
	mustSucceed(t, os.Link(outside+"/other", dest+"/other"))
	want := map[string]string{"dir/file": "new", "file": "new", "other": "new"}
	mustSucceed(t, read(t, hash(t, list(t, createTree(t, want)))).Extract(t.Context(), dest, ExtractOptions{Update: true, Delete: true}))
	checkFiles(t, dest, want)
	checkFiles(t, outside, map[string]string{"file": "secret", "other": "secret"})
}
