package content

import (
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/checkpoint"
)

func TestSpareGoesToOneTaskOfItsScopeAndProcess(t *testing.T) {
	copies := newEnvironmentCopies(t.TempDir())
	claim := func(c *environmentCopies, scope string) (spare, link string) {
		t.Helper()
		link = filepath.Join(t.TempDir(), "link")
		spare, err := c.claimSpare(scope, link)
		if err != nil {
			t.Fatal(err)
		}
		return spare, link
	}
	release := func(link string) {
		t.Helper()
		if err := os.Remove(link); err != nil {
			t.Fatal(err)
		}
	}
	spare, link := claim(copies, "alice")
	if err := createCopy(spare, func(root string) (copyRecord, error) { return copyRecord{}, os.Mkdir(root, 0o700) }); err != nil {
		t.Fatal(err)
	}
	if got, _ := claim(copies, "alice"); got == spare {
		t.Error("claimSpare() returned a spare that is in use")
	}
	release(link)
	if got, _ := claim(copies, "bob"); got == spare {
		t.Error("claimSpare() returned the spare of another scope")
	}
	restarted := newEnvironmentCopies(copies.dir)
	if got, _ := claim(restarted, "alice"); got == spare {
		t.Error("claimSpare() returned a spare from before a restart")
	}
	got, link := claim(copies, "alice")
	if got != spare {
		t.Errorf("claimSpare() = %s, want the unused spare %s", got, spare)
	}
	release(link)
	restarted.evict(1<<30, func(checkpoint.Digest) bool { return true })
	if _, err := os.Stat(spare); err == nil {
		t.Error("evict() kept a spare from before a restart")
	}
}
