package checkpoint

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/test/harness/wait"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

func TestFinishedCheckpointsAreRecognizedByFilesAndNames(t *testing.T) {
	base := time.Unix(1_000_000, 0)
	at := func(s int) time.Time { return base.Add(time.Duration(s) * time.Second) }
	file := Entry{Name: "step-1.pt", ChangeTime: at(8), WriteTime: at(8), Shape: Shape{1, 1000}}
	dir := Entry{Name: "step-1", IsDir: true, ChangeTime: at(7), WriteTime: at(8), Shape: Shape{3, 1000}}
	with := func(s Entry, change func(*Entry)) Entry { change(&s); return s }
	unnumbered, moved := with(file, func(s *Entry) { s.Name = "last.pt" }), with(file, func(s *Entry) { s.WriteTime = at(7) })
	complete := with(dir, func(s *Entry) { s.Complete = true })
	overwriting := with(complete, func(s *Entry) { s.Overwriting = true })
	open := func() bool { return true }
	whole := func() FileEnd { return endPresent }
	cut := func() FileEnd { return endMissing }
	last := with(dir, func(s *Entry) { s.Name, s.OldestChange = "last", at(7) })
	mixed := with(last, func(s *Entry) { s.OldestChange = at(-60) })
	crashed := func(second int, previous Shape, end func() FileEnd) Evidence {
		return Evidence{Task: TaskInterrupted, Now: at(second), WasKilled: true, HasCheckpoint: true, Previous: previous, CheckEnd: end}
	}
	for _, c := range []struct {
		name     string
		seen     Entry
		evidence Evidence
		want     bool
	}{
		{"announced", with(file, func(s *Entry) { s.Name = ".hidden" }), Evidence{Now: at(8), Announced: true}, true},
		{"announced but truncated", with(file, func(s *Entry) { s.Truncated = true }), Evidence{Now: at(99), Announced: true}, false},
		{"announced, shrunk and killed", file, Evidence{Task: TaskInterrupted, Now: at(8), Announced: true, Reused: true, Previous: Shape{1, 2000}}, false},
		{"announced, shrunk and settled", file, Evidence{Now: at(10), Announced: true, Reused: true, Previous: Shape{1, 2000}}, true},
		{"marked", with(dir, func(s *Entry) { s.HasDoneMarker = true }), Evidence{Now: at(8)}, true},
		{"marked but temporary", Entry{Name: "step-1.tmp", IsDir: true, HasDoneMarker: true}, Evidence{Task: TaskSucceeded}, false},
		{"renamed", file, Evidence{Now: at(8), Renamed: true}, true},
		{"renamed unobserved before a kill", moved, Evidence{Task: TaskInterrupted, Now: at(9)}, true},
		{"renamed unobserved", moved, Evidence{Now: at(10)}, true},
		{"renamed or copied just now", moved, Evidence{Now: at(9)}, false},
		{"file not settled", file, Evidence{Now: at(17)}, false},
		{"file settled", file, Evidence{Now: at(18)}, true},
		{"file still open", file, Evidence{Now: at(99), IsOpenForWriting: open}, false},
		{"file closed without another write", file, Evidence{Now: at(99), WasLeftOpen: true}, false},
		{"file of a killed task", file, Evidence{Task: TaskInterrupted, Now: at(8), WasKilled: true}, false},
		{"file of a task that was killed later", file, Evidence{Task: TaskInterrupted, Now: at(10), WasKilled: true}, true},
		{"file of a failed task", file, Evidence{Task: TaskInterrupted, Now: at(8)}, true},
		{"shrunk file of a failed task", file, Evidence{Task: TaskInterrupted, Now: at(99), Previous: Shape{1, 2000}}, false},
		{"equal file of a killed task", file, Evidence{Task: TaskInterrupted, Now: at(8), WasKilled: true, Previous: file.Shape}, true},
		{"file of a killed task, with a successor", file, Evidence{Task: TaskInterrupted, Now: at(9), HasSuccessor: true}, true},
		{"file of a task that announces", file, Evidence{Now: at(99), TaskAnnounces: true}, false},
		{"file of a successful task", file, Evidence{Task: TaskSucceeded, Now: at(8), Previous: Shape{1, 2000}}, true},
		{"file of a stopped task", file, Evidence{Task: TaskStopped, Now: at(8), Previous: Shape{1, 1005}}, true},
		{"shrunk file of a stopped task", file, Evidence{Task: TaskStopped, Now: at(8), Previous: Shape{1, 2000}}, false},
		{"shrunk file", file, Evidence{Now: at(99), Previous: Shape{1, 2000}}, false},
		{"shrunk file without a step, early", unnumbered, Evidence{Now: at(50), Previous: Shape{1, 2000}}, false},
		{"shrunk file without a step, late", unnumbered, Evidence{Now: at(53), Previous: Shape{1, 2000}}, true},
		{"first directory", dir, Evidence{Now: at(99)}, false},
		{"first directory with a successor", dir, Evidence{Now: at(10), HasSuccessor: true}, true},
		{"directory like the previous one, not settled", dir, Evidence{Now: at(17), Previous: Shape{3, 1000}}, false},
		{"directory like the previous one", dir, Evidence{Now: at(18), Previous: Shape{3, 1000}}, true},
		{"directory with fewer files", dir, Evidence{Now: at(99), Previous: Shape{4, 1000}}, false},
		{"reused directory", dir, Evidence{Now: at(99), Reused: true, Previous: Shape{3, 1000}}, false},
		{"directory without a step", with(dir, func(s *Entry) { s.Name = "runs" }), Evidence{Task: TaskSucceeded}, false},
		{"shrunk file that has its end", file, crashed(8, Shape{1, 1500}, whole), true},
		{"small file that an exception may have ended", file, crashed(8, Shape{1, 9000}, whole), false},
		{"grown file that lacks its end", file, crashed(99, Shape{1, 500}, cut), false},
		{"last, first save of a killed task", last, Evidence{Task: TaskInterrupted, Now: at(8), WasKilled: true}, true},
		{"last, first save, early", last, Evidence{Now: at(50)}, false},
		{"last, first save, late", last, Evidence{Now: at(53)}, true},
		{"last, overwritten", last, Evidence{Now: at(18), Reused: true, HasCheckpoint: true, Previous: last.Shape}, true},
		{"last, overwritten before a kill", last, crashed(10, last.Shape, nil), true},
		{"last, with a file of the previous save", mixed, crashed(40, last.Shape, nil), false},
		{"last, with a cut file", last, crashed(40, Shape{3, 1200}, nil), false},
		{"incomplete directory", with(dir, func(s *Entry) { s.IncompleteReason = "x" }), Evidence{Task: TaskSucceeded}, false},
		{"framework directory", complete, Evidence{Now: at(10), Reused: true}, true},
		{"framework directory that is being overwritten", overwriting, Evidence{Now: at(99), Reused: true}, false},
		{"framework directory to which the script added weights", with(overwriting, func(s *Entry) { s.Extended = true }), Evidence{Now: at(10)}, true},
		{"new framework directory that is being overwritten", overwriting, Evidence{Now: at(99)}, false},
	} {
		if c.evidence.IsOpenForWriting == nil {
			c.evidence.IsOpenForWriting = func() bool { return false }
		}
		if got := IsFinished(c.seen, c.evidence); got != c.want {
			t.Errorf("%s: IsFinished() = %v, want %v", c.name, got, c.want)
		}
	}
	for name, want := range map[string]uint32{"step-1.pt": LevelNumbered, "best-5.pt": LevelNumbered, "5.bin": LevelNumbered, "step-5.json": LevelNumbered,
		"last.pt": LevelLatest, "model.safetensors": LevelLatest, "metrics-5.json": LevelNumberedText, "best.pt": LevelOther, "metrics.json": LevelOther} {
		if got := (Entry{Name: name}).FallbackLevel(); got != want {
			t.Errorf("FallbackLevel(%s) = %d, want %d", name, got, want)
		}
	}
	for name, want := range map[string]bool{"step-1.pt": false, "step-1.pt.tmp": true, "step-1.tmp.x8f2": true, ".step-1": true, "tmpabc": true,
		"step-1~": true, "step-1_partial": true, "model.part": true, "model-part-1.bin": false, "temperature-5": false, "---": false, "": false} {
		if got := savetree.IsTemporaryName(name); got != want {
			t.Errorf("IsTemporaryName(%q) = %v, want %v", name, got, want)
		}
	}
	for name, want := range map[string]int64{"step-1200": 1200, "step-000400.e2.ckpt": 400, "epoch=3-step=500.ckpt": 500, "500.tar.gz": 500, "7": 7,
		"best": 42, "llama-7b": 42, "v2-final.pt": 42, "1234567890123456789012": 42} {
		if got := StepFromName(name, time.Unix(42, 0)); got != want {
			t.Errorf("StepFromName(%q) = %d, want %d", name, got, want)
		}
	}
}

// taskFixture is a test fixture with a task's working directory and a checkpoint store.
type taskFixture struct {
	t     testing.TB
	dir   string
	root  *os.Root
	store *Store
}

func newTaskFixture(t testing.TB) *taskFixture {
	t.Helper()
	dir := t.TempDir()
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { root.Close() })
	return &taskFixture{t: t, dir: dir, root: root, store: newStore(t, t.TempDir())}
}

func newStore(t testing.TB, dir string) *Store {
	t.Helper()
	s, err := OpenStore(dir)
	if err != nil {
		t.Fatal(err)
	}
	s.Reserve = 0
	return s
}

func (t *taskFixture) writeFile(name, content string) {
	t.t.Helper()
	path := filepath.Join(t.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o640); err != nil {
		t.t.Fatal(err)
	}
}

func (t *taskFixture) storeCheckpoint(path string) (Ref, error) {
	return t.store.AddCheckpoint(context.Background(), Source{Root: t.root, Path: path, Owner: -1}, Key{Job: "train-1", Epoch: 1, Step: 5}, 77)
}

func (t *taskFixture) mustStoreCheckpoint(path string) Ref {
	t.t.Helper()
	ref, err := t.storeCheckpoint(path)
	if err != nil {
		t.t.Fatal(err)
	}
	return ref
}

// testObjectDir returns the directory in which the store keeps the content with digest d.
func (s *Store) testObjectDir(d Digest) string { return filepath.Join(s.dir, "objects", d.String()) }

// copyContent copies content to another store, one chunk at a time.
func copyContent(t *testing.T, from, to *Store, d Digest) {
	t.Helper()
	source, err := from.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	c, err := to.OpenForWrite(context.Background(), source.Manifest())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := range source.Manifest().NumChunks() {
		raw, err := source.ReadChunk(i, nil)
		if err == nil {
			err = c.WriteChunk(i, raw)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// readTree returns the mode and content of every entry under dir, keyed by path.
func readTree(t *testing.T, dir string) map[string]string {
	t.Helper()
	out := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || path == dir {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		rel, _ := filepath.Rel(dir, path)
		out[rel] = info.Mode().String()
		if !d.IsDir() {
			data, err := os.ReadFile(path)
			if err != nil {
				return err
			}
			out[rel] += " " + string(data)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// TestCheckpointIsUnchangedAfterCopyToAnotherStore stores checkpoints, copies them to a second store,
// stages them from that store and compares the result with the original files.
func TestCheckpointIsUnchangedAfterCopyToAnotherStore(t *testing.T) {
	k := newTaskFixture(t)
	k.writeFile("ckpt/step-5/model.bin", "weights")
	k.writeFile("ckpt/step-5/opt/state", strings.Repeat("m", 3<<20))
	k.writeFile("ckpt/step-5/opt/empty", "")
	k.writeFile("ckpt/step-5/.done", "")
	k.writeFile("ckpt/step-5/odd \"name\"\n", "x")
	k.writeFile("ckpt/six.pt", "file")
	for name, target := range map[string]string{"link": "model.bin", "copy": "../six.pt", "outside": os.DevNull} {
		if err := os.Symlink(target, filepath.Join(k.dir, "ckpt/step-5", name)); err != nil {
			t.Fatal(err)
		}
	}
	for path, want := range map[string]map[string]string{
		"ckpt/step-5": {"step-5": "drwxr-xr-x", "step-5/model.bin": "-rw-r----- weights", "step-5/opt": "drwxr-xr-x",
			"step-5/link": "Lrwxrwxrwx weights", "step-5/copy": "-rw-r----- file", "step-5/outside": "Lrwxrwxrwx ",
			"step-5/opt/state": "-rw-r----- " + strings.Repeat("m", 3<<20), "step-5/opt/empty": "-rw-r----- ", "step-5/odd \"name\"\n": "-rw-r----- x"},
		"ckpt/six.pt": {"six.pt": "-rw-r----- file"},
	} {
		ref := k.mustStoreCheckpoint(path)
		far := newStore(t, t.TempDir())
		copyContent(t, k.store, far, ref.Digest)
		destDir := filepath.Join(t.TempDir(), "resume")
		for range 2 { // The second staging replaces the first.
			got, err := dirtree.Stage(context.Background(), far.Store, ref.Digest, destDir, stageOptions)
			if err != nil || got != filepath.Join(destDir, filepath.Base(path)) {
				t.Fatalf("Stage() = %s, %v; want %s", got, err, filepath.Join(destDir, filepath.Base(path)))
			}
		}
		got := readTree(t, destDir)
		for name, content := range want {
			if got[name] != content {
				t.Errorf("checkpoint %s: the staged entry %s is %.80q, want %.80q", path, name, got[name], content)
			}
		}
		if len(got) != len(want) {
			t.Errorf("checkpoint %s: the staged copy has %d entries, want %d", path, len(got), len(want))
		}
	}
}

// TestInvalidCheckpointPathsAreRejected checks that the store rejects each path that cannot be a
// checkpoint with a clear error, and leaves no partial content behind.
func TestInvalidCheckpointPathsAreRejected(t *testing.T) {
	k := newTaskFixture(t)
	outside := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(outside, []byte("secret"), 0o644); err != nil {
		t.Fatal(err)
	}
	link := func(to, name string) {
		if err := os.MkdirAll(filepath.Join(k.dir, filepath.Dir(name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(to, filepath.Join(k.dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	k.writeFile("ckpt/a/good", "x")
	link(outside, "ckpt/b")
	link(filepath.Dir(outside), "out")
	link("missing", "ckpt/d/dangling")
	for path, want := range map[string]string{
		"ckpt/b":     "b is a symbolic link that points outside the working directory",
		"out/secret": "secret is a symbolic link that points outside the working directory",
		"ckpt/none":  "ckpt/none does not exist in the working directory",
	} {
		if _, err := k.storeCheckpoint(path); !errors.Is(err, ErrRejected) || err.Error() != ErrRejected.Error()+": "+want {
			t.Errorf("storing the checkpoint %s returned %v, want the rejection %q", path, err, want)
		}
	}
	if _, err := k.storeCheckpoint("ckpt/d"); !errors.Is(err, ErrChanged) {
		t.Errorf("storing a checkpoint with a dangling symlink returned %v, want ErrChanged", err)
	}
	if _, err := ScanDir(k.root, "out", nil); !errors.Is(err, ErrRejected) {
		t.Errorf("ScanDir() through a symlink out of the working directory returned %v, want ErrRejected", err)
	}
	if _, err := ScanDir(k.root, "ckpt/a/good", nil); !errors.Is(err, ErrRejected) || !strings.Contains(err.Error(), "ckpt/a/good is not a directory; set checkpoint.path to") {
		t.Errorf("ScanDir() on a regular file returned %v, want the rejection \"is not a directory\"", err)
	}
	if err := os.Mkdir(filepath.Join(k.dir, "shut"), 0); err != nil {
		t.Fatal(err)
	}
	if _, err := ScanDir(k.root, "shut", nil); os.Getuid() > 0 && (!errors.Is(err, ErrRejected) || !strings.Contains(err.Error(), "no permission to read the directory shut; grant access with chmod u+rwx")) {
		t.Errorf("ScanDir() on an unreadable directory returned %v, want the rejection \"no permission to read\"", err)
	}
	for _, pipe := range []string{"ckpt/step-7", "ckpt/commands"} { // Only one pipe is named like a checkpoint.
		if err := syscall.Mkfifo(filepath.Join(k.dir, pipe), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if w, err := WatchRenames(k.root, "ckpt/step-7"); err == nil { // Neither call may block on the pipe.
		w.Close()
	}
	if _, err := ScanDir(k.root, "ckpt/step-7", nil); !errors.Is(err, ErrRejected) {
		t.Errorf("ScanDir() on a named pipe returned %v, want ErrRejected", err)
	}
	seen, err := ScanDir(k.root, "ckpt", nil)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(seen, func(s Entry) bool {
		return s.Name == "step-7" && s.RejectReason == "the checkpoint is not a regular file or a directory"
	}) {
		t.Errorf("ScanDir() = %+v, want the named pipe step-7 rejected", seen)
	}
	for _, s := range seen {
		if (s.RejectReason != "") != (s.Name == "b" || s.Name == "step-7") {
			t.Errorf("entry %s has RejectReason %q, want a reason only for b and step-7", s.Name, s.RejectReason)
		}
	}
	if refs, remaining := k.store.Refs(), readTree(t, filepath.Join(k.store.dir)); len(refs) != 0 || len(remaining) != 3 {
		t.Errorf("the store has the references %v and files %v after rejections, want only its 3 empty directories", refs, remaining)
	}
	source := Source{Root: k.root, Path: "ckpt/a/good", Owner: os.Getuid() + 1}
	if _, err := k.store.AddCheckpoint(context.Background(), source, Key{}, 1); !errors.Is(err, ErrRejected) {
		t.Errorf("AddCheckpoint() with another user's file returned %v, want ErrRejected", err)
	}
	k.store.Reserve = 1 << 60
	if _, err := k.storeCheckpoint("ckpt/a/good"); !errors.Is(err, ErrNoSpace) {
		t.Errorf("storing a checkpoint on a full disk returned %v, want ErrNoSpace", err)
	}
}

// TestCorruptContentIsDetectedAndNotStaged truncates or modifies stored content. A reader must get
// an error and no data.
func TestCorruptContentIsDetectedAndNotStaged(t *testing.T) {
	ctx := context.Background()
	for _, damage := range []struct {
		name string
		do   func(path string) error
	}{
		{"truncated", func(p string) error { return os.Truncate(p, 3) }},
		{"changed", func(p string) error { return os.WriteFile(p, []byte("weightz"), 0o600) }},
		{"longer", func(p string) error { return os.WriteFile(p, []byte("weights and more"), 0o600) }},
		{"gone", os.Remove},
	} {
		k := newTaskFixture(t)
		k.writeFile("ckpt/step-5/a", "first")
		k.writeFile("ckpt/step-5/b", "weights")
		ref := k.mustStoreCheckpoint("ckpt/step-5")
		m, err := k.store.Manifest(ref.Digest)
		if err != nil {
			t.Fatal(err)
		}
		file, _ := m.FindFile("step-5/b")
		if err := damage.do(filepath.Join(k.store.testObjectDir(ref.Digest), strconv.Itoa(file))); err != nil {
			t.Fatal(err)
		}
		destDir := filepath.Join(t.TempDir(), "resume")
		if _, err := dirtree.Stage(ctx, k.store.Store, ref.Digest, destDir, stageOptions); !errors.Is(err, ErrCorrupt) {
			t.Errorf("%s: Stage() returned %v, want ErrCorrupt", damage.name, err)
		}
		if remaining := readTree(t, filepath.Dir(destDir)); len(remaining) != 0 {
			t.Errorf("%s: the failed Stage() left the files %v, want none", damage.name, remaining)
		}
		if lost := k.store.RemoveRefsTo(ref.Digest); len(lost) != 1 || lost[0] != ref || k.store.Has(ref.Digest) || len(k.store.Refs()) != 0 {
			t.Errorf("%s: RemoveRefsTo() = %v, want [%v] and an empty store", damage.name, lost, ref)
		}
	}
}

// TestCheckpointStoreRecoversAfterCrash reopens a store whose directory is in a state that a crash can leave
// behind.
func TestCheckpointStoreRecoversAfterCrash(t *testing.T) {
	k := newTaskFixture(t)
	k.writeFile("s-1", "one")
	k.writeFile("s-2", "two")
	one := k.mustStoreCheckpoint("s-1")
	same := one
	same.Job = "heir-1"
	if err := k.store.PutRef(same); err != nil {
		t.Fatal(err)
	}
	two, err := k.store.AddCheckpoint(context.Background(), Source{Root: k.root, Path: "s-2", Owner: -1}, Key{Job: "other-1", Epoch: 1, Step: 2}, 5)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(k.store.testObjectDir(two.Digest)); err != nil { // The store's reference to this checkpoint now points to missing content.
		t.Fatal(err)
	}
	stray := Digest{1}
	for _, name := range []string{k.store.testObjectDir(stray), filepath.Join(k.store.dir, "partial", "take-x")} {
		if err := os.MkdirAll(name, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(k.store.dir, refsDirName, "torn"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := newStore(t, k.store.dir)
	if got := s.Refs(); len(got) != 2 || got[0] != same || got[1] != one {
		t.Errorf("Refs() after the crash = %v, want [%v %v]", got, same, one)
	}
	if remaining := readTree(t, s.dir); len(remaining) != 3+2+1+2 { // The store keeps three directories, two references, and one object with two files.
		t.Errorf("the store has the entries %v after crash recovery, want 8", remaining)
	}
	s.DropRef(one.Key)
	if !s.Has(one.Digest) {
		t.Error("DropRef() deleted content that another key references, want it kept")
	}
	s.DropRef(same.Key)
	if s.Has(one.Digest) || len(s.Refs()) != 0 {
		t.Error("DropRef() kept content after its last reference was dropped, want it deleted")
	}
	if err := s.PutRef(one); !errors.Is(err, ErrNotFound) {
		t.Errorf("PutRef() for missing content returned %v, want ErrNotFound", err)
	}
}

// TestDirectoryWatcherReportsRenamedEntries checks that the watcher reports a rename immediately, and
// forgets an entry that is then removed or replaced.
func TestDirectoryWatcherReportsRenamedEntries(t *testing.T) {
	k := newTaskFixture(t)
	k.writeFile("ckpt/x.tmp", "x")
	w, err := WatchRenames(k.root, "ckpt")
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	temporary, finished := filepath.Join(k.dir, "ckpt/x.tmp"), filepath.Join(k.dir, "ckpt/step-1")
	for range 1000 {
		if err := os.Rename(temporary, finished); err != nil {
			t.Fatal(err)
		}
		if w.Renames()["step-1"].IsZero() {
			t.Fatal("Renames() lacks step-1 after a rename, want its rename time")
		}
		if err := os.Rename(finished, temporary); err != nil {
			t.Fatal(err)
		}
		if moved := w.Renames(); !moved["step-1"].IsZero() {
			t.Fatalf("Renames() = %v, want no entry for step-1", moved)
		}
	}
	if err := os.Rename(temporary, finished); err != nil || w.Renames()["step-1"].IsZero() {
		t.Fatalf("Rename() returned %v and Renames() = %v, want a rename time for step-1", err, w.Renames())
	}
	if err := os.Remove(finished); err != nil {
		t.Fatal(err)
	}
	if moved := w.Renames(); !moved["step-1"].IsZero() {
		t.Errorf("Renames() = %v after step-1 was removed, want no entry for it", moved)
	}
	wait.Receive(t, "the rename watcher's change notification", w.Changed(), nil)
	if _, err := WatchRenames(k.root, "../.."); err == nil {
		t.Error("WatchRenames() accepted a path above the working directory, want an error")
	}
}

var stageOptions = dirtree.StageOptions{UID: -1, GID: -1, Access: chunk.ReadOnly}
