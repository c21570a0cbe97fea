package envbuild

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestRelocateRewritesPathsWithoutChangingStoredFiles(t *testing.T) {
	workdir, stored := t.TempDir(), filepath.Join(t.TempDir(), "stored")
	built, moved := filepath.Join(workdir, "env"), filepath.Join(t.TempDir(), "env")
	script := "#!" + built + "/python\nimport " + workdir + "/src\n"
	prepare := func() error { _, _, err := prepareRelocation(built, layout{SourceDir: "src-1"}); return err }
	err := errors.Join(os.Mkdir(built, 0o755), os.WriteFile(built+"/script", []byte(script), 0o755), os.Link(built+"/script", stored),
		os.WriteFile(built+"/binary", []byte("\x00"+built), 0o644), os.Symlink(built+"/script", built+"/link"),
		prepare(), os.Rename(built, moved), Relocate(moved, moved, Owner{-1, -1}))
	if err != nil {
		t.Fatal(err)
	}
	for file, want := range map[string]string{moved + "/link": "#!" + moved + "/python\nimport " + moved + "/workdir/src\n", moved + "/binary": "\x00" + built, stored: script} {
		if got, err := os.ReadFile(file); string(got) != want {
			t.Errorf("file %s after Relocate() contains %q (error %v), want %q", file, got, err, want)
		}
	}
}

func TestRelocateNeverWritesOutsideTheEnvironment(t *testing.T) {
	const text = "/the/build/dir"
	for name, r := range map[string]relocation{
		"file in the parent": {Files: []string{"../outside"}}, "file through a link": {Files: []string{"up/outside"}},
		"link in the parent": {Links: map[string]string{"../new": "x"}}, "link through a link": {Links: map[string]string{"up/new": "x"}},
	} {
		parent := t.TempDir()
		dir := filepath.Join(parent, "env")
		r.Root, r.Workdir = text+"/env", text
		data, _ := json.Marshal(r)
		if err := errors.Join(os.Mkdir(dir, 0o755), os.WriteFile(filepath.Join(dir, relocationFile), data, 0o644), os.Symlink("..", dir+"/up"),
			os.WriteFile(parent+"/outside", []byte(text), 0o644)); err != nil {
			t.Fatal(err)
		}
		err := Relocate(dir, dir, Owner{-1, -1})
		entries, _ := os.ReadDir(parent)
		if got, _ := os.ReadFile(parent + "/outside"); err == nil || string(got) != text || len(entries) != 2 {
			t.Errorf("%s: Relocate() returned %v and the parent directory has %v with the content %q; want an error and no change",
				name, err, entries, got)
		}
	}
}
