//go:build linux

package dirarchive

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
)

func runScript(t *testing.T, dir, script string) string {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s failed with %v:\n%s", script, err, out)
	}
	return string(out)
}

func openRoot(t *testing.T, dir string) *os.Root {
	t.Helper()
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = root.Close() })
	return root
}

func writeArchive(t *testing.T, dir string, o WalkOptions) string {
	t.Helper()
	archive := t.TempDir()
	if err := WriteDir(t.Context(), openRoot(t, dir), o, archive); err != nil {
		t.Fatal(err)
	}
	return archive
}

func extractArchive(t *testing.T, archive, dest string, o ExtractOptions) error {
	t.Helper()
	source, err := DirSource(openRoot(t, archive))
	if err != nil {
		t.Fatal(err)
	}
	return Extract(t.Context(), source, openRoot(t, dest), o)
}

func TestArchiveKeepsWhatProgramsRelyOn(t *testing.T) {
	dir, dest := t.TempDir(), t.TempDir()
	runScript(t, dir, `mkdir -p a/empty; echo text >a/file; ln a/file hard; ln -s /no/such/target dangling; : >zero
head -c 3000000 /dev/urandom >large; truncate -s 5M sparse; echo x >"$(printf 'line\nbreak\377')"; echo y >$(printf %0200d 1)
chmod 751 a/file; chmod 700 a/empty; touch -d '2020-02-02 02:02:02' a/file a`)
	if err := extractArchive(t, writeArchive(t, dir, WalkOptions{}), dest, ExtractOptions{}); err != nil {
		t.Fatal(err)
	}
	const describe = `find . -mindepth 1 \( -type l -printf '%p %l\n' -o -printf '%p %y %m %n %Ts\n' \) | LC_ALL=C sort
find . -type f -exec cksum {} + | LC_ALL=C sort`
	if got, want := runScript(t, dest, describe), runScript(t, dir, describe); got != want {
		t.Errorf("the extracted directory is:\n%s\nwant:\n%s", got, want)
	}
}

func TestSmallChangeAffectsOnePiece(t *testing.T) {
	dir := t.TempDir()
	runScript(t, dir, "for i in $(seq 2000); do echo $i >f$i; done")
	keys := func() (all []string) {
		err := Walk(t.Context(), openRoot(t, dir), WalkOptions{}, func(p *Piece) error {
			all = append(all, PieceKey(p.Name))
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		return all
	}
	before := keys()
	runScript(t, dir, "echo longer text >f1000")
	changed := slices.DeleteFunc(keys(), func(key string) bool { return slices.Contains(before, key) })
	if len(before) < 4 || len(changed) != 1 {
		t.Errorf("%d of %d pieces changed, want 1 of at least 4", len(changed), len(before))
	}
}

func TestReadTopEntryReadsOnlyTheLastPacks(t *testing.T) {
	dir := t.TempDir()
	runScript(t, dir, "mkdir data; for i in $(seq 2000); do echo $i >data/f$i; done; touch a marker")
	source, err := DirSource(openRoot(t, writeArchive(t, dir, WalkOptions{})))
	if err != nil {
		t.Fatal(err)
	}
	open, opened := source.Open, 0
	source.Open = func(name string) (io.ReadCloser, error) {
		opened++
		return open(name)
	}
	for name, want := range map[string]bool{"marker": true, "data": true, "f1": false, "z": false, "a": true} {
		opened = 0
		_, got, err := ReadTopEntry(source, name, 0)
		if got != want || err != nil || name != "a" && opened > 2 {
			t.Errorf("ReadTopEntry(%q) = %v, %v after reading %d packs; want %v", name, got, err, opened, want)
		}
	}
}

func TestChangesReplaceAndDeleteEntries(t *testing.T) {
	changes, dest := t.TempDir(), t.TempDir()
	runScript(t, dest, "mkdir -p gone/sub kept replaced; echo old >kept/a; echo old >kept/b; echo old >replaced/c")
	runScript(t, changes, "mkdir kept; echo new >kept/a; echo new >replaced")
	archive := writeArchive(t, changes, WalkOptions{Deleted: []string{"gone"}})
	if err := extractArchive(t, archive, dest, ExtractOptions{Target: ExistingDir}); err != nil {
		t.Fatal(err)
	}
	const want = "kept\nreplaced\n./kept/a:new\n./kept/b:old\n./replaced:new\n"
	if got := runScript(t, dest, "ls; grep -r . . | sort"); got != want {
		t.Errorf("the directory has:\n%s\nwant:\n%s", got, want)
	}
}

func TestExtractWritesNothingOutside(t *testing.T) {
	outside := t.TempDir()
	runScript(t, outside, "echo secret >file")
	for name, entries := range map[string][]*tar.Header{
		"absolute path": {{Typeflag: tar.TypeReg, Name: outside + "/new"}},
		"parent":        {{Typeflag: tar.TypeReg, Name: "../new"}},
		"symbolic link": {{Typeflag: tar.TypeSymlink, Name: "link", Linkname: outside}, {Typeflag: tar.TypeReg, Name: "link/new"}},
		"hard link":     {{Typeflag: tar.TypeLink, Name: "link", Linkname: outside + "/file"}},
		"device":        {{Typeflag: tar.TypeBlock, Name: "disk", Devmajor: 8}},
	} {
		var pack bytes.Buffer
		w := tar.NewWriter(&pack)
		for _, h := range entries {
			if err := w.WriteHeader(h); err != nil {
				t.Fatal(err)
			}
		}
		archive := t.TempDir()
		if err := os.WriteFile(filepath.Join(archive, "1-a.tar"), pack.Bytes(), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := extractArchive(t, archive, t.TempDir(), ExtractOptions{}); err == nil {
			t.Errorf("Extract() accepted an archive with the %s, want an error", name)
		}
	}
	if got := runScript(t, outside, "ls; stat -c %h file"); got != "file\n1\n" {
		t.Errorf("the other directory has %q, want one file with one link", got)
	}
}

// BenchmarkWalk measures the part of a pause that grows with the number of files.
func BenchmarkWalk(b *testing.B) {
	for _, perDir := range []int{10, 100, 50_000} {
		b.Run(fmt.Sprint(perDir, "-per-directory"), func(b *testing.B) {
			root, err := os.OpenRoot(b.TempDir())
			for i := 0; i < 50_000 && err == nil; i++ {
				dir := fmt.Sprint("data/package-", i/perDir)
				err = errors.Join(root.MkdirAll(dir, 0o755), root.WriteFile(fmt.Sprintf("%s/module_%d.py", dir, i), nil, 0o644))
			}
			for err == nil && b.Loop() {
				err = Walk(b.Context(), root, WalkOptions{}, func(*Piece) error { return nil })
			}
			if err := errors.Join(err, root.Close()); err != nil {
				b.Fatal(err)
			}
		})
	}
}
