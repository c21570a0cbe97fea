package volume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/diskusage"
	"llmos/agent/exec/procfs"
	"llmos/test/harness/wait"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

type testVolume struct {
	*directory
	t     *testing.T
	store *chunk.Store
	data  string
}

func newTestVolume(t *testing.T) *testVolume {
	t.Parallel()
	v := &testVolume{t: t, directory: &directory{path: t.TempDir(), record: &Record{BootID: procfs.BootID()}}}
	v.data = filepath.Join(v.root(), "data")
	v.must(os.MkdirAll(v.data, 0o755))
	var err error
	v.store, err = chunk.OpenStore(t.TempDir(), chunk.Limits{})
	v.must(err)
	return v
}

func (v *testVolume) must(err error) {
	v.t.Helper()
	if err != nil {
		v.t.Fatal(err)
	}
}

func (v *testVolume) write(name, text string) {
	v.t.Helper()
	v.must(os.WriteFile(filepath.Join(v.data, name), []byte(text), 0o644))
}

// settle waits until the change times of all files can prove something.
func (v *testVolume) settle() {
	if !dirtree.HasReliableChangeTimes(v.path) {
		v.t.Skip("the temporary directory has no reliable change times")
	}
	changedAt := time.Now()
	wait.For(v.t, "the change times to settle", func() bool { return time.Since(changedAt) > settleTime })
}

// save stores the volume in use, and returns the stored text of each file.
func (v *testVolume) save(pause pauseFunc) (*storedFiles, map[string]string) {
	v.t.Helper()
	stored, err := v.storeInUse(v.t.Context(), v.store, pause)
	v.must(err)
	content, err := v.store.Open(stored.manifest.Digest())
	v.must(err)
	defer content.Close()
	files := map[string]string{}
	tree, err := dirtree.ReadVolume(content)
	v.must(err)
	for _, e := range tree.Sub("data").Entries[1:] {
		data, err := io.ReadAll(e.Open())
		v.must(err)
		files[e.Path] = string(data)
	}
	return stored, files
}

var errNoPause = errors.New("no pause")

func (v *testVolume) forbidPause(context.Context, func(context.Context) error) error {
	v.t.Error("the task was paused, although its files do not change")
	return errNoPause
}

func TestQuietVolumeNeedsNoPauseAndAddsOnlyItsChanges(t *testing.T) {
	v := newTestVolume(t)
	for i := range 2000 {
		v.write(fmt.Sprint("file", i), "old")
	}
	v.settle()
	first, _ := v.save(v.forbidPause)
	if again, _ := v.save(v.forbidPause); again.manifest.Digest() != first.manifest.Digest() {
		t.Error("the unchanged volume has another digest")
	}
	v.write("file1000", "new")
	v.settle()
	second, files := v.save(v.forbidPause)
	if files["file1000"] != "new" || len(files) != 2000 || len(second.Added) != 2 || second.RewrittenBytes != second.addedBytes() {
		t.Errorf("after an edit, the version has %q in %d files and adds %v, want one rewritten pack and the times",
			files["file1000"], len(files), second.Added)
	}
	v.must(os.Remove(filepath.Join(v.data, "file500")))
	third, err := v.storeIdle(t.Context(), v.store, false)
	v.must(err)
	if second.DeletesFiles || !third.DeletesFiles {
		t.Errorf("DeletesFiles is %t after an edit and %t after a deletion, want false and true", second.DeletesFiles, third.DeletesFiles)
	}
}

func TestVersionHasWritesThroughMapping(t *testing.T) {
	v := newTestVolume(t)
	for _, size := range []int{4 << 10, 2 << 20} {
		name := fmt.Sprint("mapped", size)
		v.write(name, strings.Repeat(".", size))
		f, err := os.OpenFile(filepath.Join(v.data, name), os.O_RDWR, 0)
		v.must(err)
		mapped, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		v.must(errors.Join(err, f.Close()))
		mapped[0] = 'a'
		v.settle()
		v.save(v.forbidPause)
		mapped[0] = 'b' // the page was dirty, so this write would keep the file's times
		_, files := v.save(func(ctx context.Context, do func(context.Context) error) error { return do(ctx) })
		if got := files[name][0]; got != 'b' {
			t.Errorf("the version of %s starts with %c, want b", name, got)
		}
		v.must(unix.Munmap(mapped))
	}
}

// startWriter keeps giving all files the next number, in the order of their names, and moves a file back and forth.
func (v *testVolume) startWriter(names []string) (pause pauseFunc) {
	var running sync.Mutex
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	v.t.Cleanup(func() {
		cancel()
		work.Wait()
	})
	v.must(os.Mkdir(filepath.Join(v.data, "a-place"), 0o755))
	places := []string{filepath.Join(v.data, "a-place"), filepath.Join(v.data, "z-place")}
	round := func(number int) {
		for _, name := range names {
			running.Lock()
			text := fmt.Sprintf("%08d", number)
			if strings.HasPrefix(name, "large") {
				text = strings.Repeat(text, 200_000)
			}
			err := os.WriteFile(filepath.Join(v.data, name), []byte(text), 0o644)
			running.Unlock()
			if err != nil {
				v.t.Error(err)
			}
		}
		running.Lock()
		defer running.Unlock()
		if err := os.Rename(places[number%2], places[1-number%2]); err != nil {
			v.t.Error(err)
		}
	}
	round(0)
	work.Go(func() {
		for number := 1; ctx.Err() == nil; number++ {
			round(number)
		}
	})
	return func(ctx context.Context, do func(context.Context) error) error {
		running.Lock()
		defer running.Unlock()
		return do(ctx)
	}
}

func TestVersionOfBusyVolumeIsFromOneInstant(t *testing.T) {
	v := newTestVolume(t)
	names := []string{"b", "large1", "m", "large2", "y"}
	pause := v.startWriter(names)
	for range 10 {
		_, files := v.save(pause)
		var numbers []int
		for _, name := range names {
			var number int
			text := files[name]
			if _, err := fmt.Sscanf(text, "%8d", &number); err != nil || strings.ReplaceAll(text, text[:8], "") != "" {
				t.Fatalf("the version has a torn file %s", name)
			}
			numbers = append(numbers, number)
		}
		for i := range numbers[1:] {
			if numbers[i+1] > numbers[i] || numbers[i+1] < numbers[0]-1 || len(files) != len(names)+1 {
				t.Fatalf("the version has the numbers %v in %d entries, which the directory never had", numbers, len(files))
			}
		}
	}
}

func TestFailedPauseIsTriedAgain(t *testing.T) {
	for _, test := range []struct {
		name     string
		failures []error // of the first pauses
		pauses   int
		want     error
	}{
		{"busy disk", []error{errNoPause, errNoPause}, 3, nil},
		{"no pause", slices.Repeat([]error{errNoPause}, 6), 5, errNoPause},
		{"too short", []error{context.DeadlineExceeded}, 1, errTooSlow},
	} {
		t.Run(test.name, func(t *testing.T) {
			v := newTestVolume(t)
			v.write("file", "text")
			v.must(os.Mkdir(filepath.Join(v.path, captureDir), 0o700))
			c := newCapture(v.directory, v.store, stamps{})
			c.settleTime = time.Hour // the volume then never counts as quiet
			pauses := 0
			err := c.copyInUse(t.Context(), func(ctx context.Context, do func(context.Context) error) error {
				if pauses++; pauses <= len(test.failures) {
					return test.failures[pauses-1]
				}
				return do(ctx)
			})
			if !errors.Is(err, test.want) || pauses != test.pauses {
				t.Errorf("copyInUse() returned %v after %d pauses, want %v after %d", err, pauses, test.want, test.pauses)
			}
		})
	}
}

func TestSparseFileStaysSparseInStore(t *testing.T) {
	v := newTestVolume(t)
	f, err := os.Create(filepath.Join(v.data, "table"))
	v.must(err)
	for i := range int64(64) {
		_, err := f.WriteAt([]byte("row"), i<<20)
		v.must(err)
	}
	v.must(f.Close())
	storeDir := t.TempDir()
	v.store, err = chunk.OpenStore(storeDir, chunk.Limits{})
	v.must(err)
	_, err = v.storeIdle(t.Context(), v.store, false)
	v.must(err)
	v.write("table2", strings.Repeat("\x00", 8<<20)+"end")
	_, files := v.save(func(ctx context.Context, do func(context.Context) error) error { return do(ctx) })
	used, err := diskusage.AllocatedBytes([]string{storeDir}, nil)
	v.must(err)
	if used > 2<<20 || strings.Count(files["table"], "row") != 64 || !strings.HasSuffix(files["table2"], "\x00end") {
		t.Errorf("the store uses %d bytes for two sparse files, want their data in at most 2 MiB", used)
	}
}
