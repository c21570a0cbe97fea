package dirgen

import (
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runScript runs a shell script in dir.
func runScript(t *testing.T, dir, script string) {
	t.Helper()
	if runtime.GOOS != "linux" {
		t.Skip("the script needs GNU coreutils")
	}
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("the script %q failed: %v: %s", script, err, out)
	}
}

func expect(t *testing.T, r Rules, dir ...string) Listing {
	t.Helper()
	l, err := r.Expect(filepath.Join(dir...))
	must(t, err)
	return l
}

func TestPlainCopyHasNoDifferences(t *testing.T) {
	dir := t.TempDir()
	t.Cleanup(func() { must(t, Remove(dir)) })
	source := filepath.Join(dir, "source")
	c := Config{Seed: 1, Count: 20, Outside: []string{filepath.Join(dir, "outside")}, FinalPath: source}
	must(t, CreateLinkTargets(c.Outside[0]))
	must(t, Create(source, c))
	for round := 1; round <= 3; round++ {
		runScript(t, dir, "cp -a source copy")
		must(t, Compare(expect(t, Rules{}, dir, "copy"), expect(t, Rules{}, source)))
		must(t, Edit(source, c, round))
		if Compare(expect(t, Rules{}, dir, "copy"), expect(t, Rules{}, source)) == nil {
			t.Errorf("round %d changed nothing", round)
		}
		must(t, Remove(filepath.Join(dir, "copy")))
	}
}

func TestDiffFindsEachLoss(t *testing.T) {
	const create = "mkdir a a/empty; cd a; echo text >file; ln file hard; ln -s file link; truncate -s 4M sparse; cd ..; cp -a a b; cd b; "
	for _, row := range []struct{ script, path, property string }{
		{"rmdir empty", "empty", "type"},
		{"touch new", "new", "type"},
		{"rm link; cp -p file link", "link", "type"},
		{"ln -sf hard link", "link", "target"},
		{"echo more >>sparse", "sparse", "size"},
		{"echo x | dd of=sparse conv=notrunc", "sparse", "hash"},
		{"chmod 1700 empty", "empty", "mode"},
		{"touch -d @1 sparse", "sparse", "time"},
		{"rm hard; cp -p file hard", "hard", "first hard link"},
		{"rm sparse; cp -p --sparse=never ../a/sparse sparse", "sparse", "allocated size"},
	} {
		dir := t.TempDir()
		runScript(t, dir, create+row.script)
		got := Diff(expect(t, Rules{}, dir, "b"), expect(t, Rules{}, dir, "a"))
		if len(got) != 1 || got[0].Path != row.path || got[0].Property != row.property {
			t.Errorf("after %q, Diff() = %v, want only the %s of %s", row.script, got, row.property, row.path)
		}
	}
}

func TestRulesChangeOnlyLinksThatLeaveTheDirectory(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	runScript(t, dir, `mkdir -p work/d work/dir; touch far work/near work/d/file; cd work/d
ln -s file inner; ln -s missing broken; ln -s ../missing dangling; ln -s $PWD/file absolute
ln -s ../near near; ln -s ../../far far; ln -s ../dir dir`)
	for _, row := range []struct {
		rules Rules
		want  []string
	}{
		{PushRules(), []string{"absolute", "dir", "far", "near"}},
		{CodeRules(), []string{"absolute", "dangling", "dir", "far", "near"}},
		{CheckpointRules(filepath.Join(dir, "work"), "d"), []string{"absolute", "near"}},
	} {
		var got []string
		for _, d := range Diff(expect(t, row.rules, dir, "work/d"), expect(t, Rules{}, dir, "work/d")) {
			got = append(got, d.Path)
		}
		if !slices.Equal(got, row.want) {
			t.Errorf("%+v changes %q, want %q", row.rules, got, row.want)
		}
	}
}
