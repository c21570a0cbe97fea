package content

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/checkpoint"
)

func TestRecycledCodeGoesToOneTaskOfItsScopeAndProcess(t *testing.T) {
	copies := newExtractedCopies(t.TempDir())
	claim := func(c *extractedCopies, scope string) (recycled, link string) {
		t.Helper()
		link = filepath.Join(t.TempDir(), "link")
		recycled, err := c.claimRecycledDir(scope, link)
		if err != nil {
			t.Fatal(err)
		}
		return recycled, link
	}
	release := func(link string) {
		t.Helper()
		if err := os.Remove(link); err != nil {
			t.Fatal(err)
		}
	}
	recycled, link := claim(copies, "alice")
	if err := createCopy(recycled, func(root string) (copyRecord, error) { return copyRecord{}, os.Mkdir(root, 0o700) }); err != nil {
		t.Fatal(err)
	}
	if got, _ := claim(copies, "alice"); got == recycled {
		t.Error("claimRecycledDir() returned a directory that is in use")
	}
	release(link)
	if got, _ := claim(copies, "bob"); got == recycled {
		t.Error("claimRecycledDir() returned the directory of another scope")
	}
	restarted := newExtractedCopies(copies.dir)
	if got, _ := claim(restarted, "alice"); got == recycled {
		t.Error("claimRecycledDir() returned a directory from before a restart")
	}
	got, link := claim(copies, "alice")
	if got != recycled {
		t.Errorf("claimRecycledDir() = %s, want the unused directory %s", got, recycled)
	}
	release(link)
	restarted.evict(1<<30, func(checkpoint.Digest) bool { return true })
	if _, err := os.Stat(recycled); err == nil {
		t.Error("evict() kept a directory from before a restart")
	}
}
