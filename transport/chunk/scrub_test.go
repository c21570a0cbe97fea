package chunk

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// corruptChunksSilently changes one bit in each of the given chunks of a file, and keeps the file's
// modification time, as a failing disk does.
func corruptChunksSilently(t *testing.T, s *Store, m *Manifest, file int, chunks ...int64) {
	t.Helper()
	path := filepath.Join(s.contentDir(m.Digest(), true), dataFileName(file))
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range chunks {
		flipBitInFile(t, path, i*MaxSize+7)
	}
	if err := os.Chtimes(path, time.Time{}, info.ModTime()); err != nil {
		t.Fatal(err)
	}
}

func TestStagingFilesDetectsAllSilentCorruption(t *testing.T) {
	good := newStore(t, t.TempDir())
	m := addFiles(t, good, "s", map[string][]byte{"a": randomBytes(1, 3<<20), "b": randomBytes(2, 1<<20)})
	for _, access := range []AccessMode{ReadWrite, ReadOnly, Shared} {
		s := newStore(t, t.TempDir())
		s.InMemory = access == Shared
		copyMissingChunks(t, s, good, m)
		stage := func() error {
			_, err := stageContent(context.Background(), s, m.Digest(), filepath.Join(t.TempDir(), "in"), access)
			return err
		}
		if err := stage(); err != nil {
			t.Fatal(err)
		}
		corruptChunksSilently(t, s, m, 1, 0, 2)
		corruptChunksSilently(t, s, m, 2, 0)
		if err := stage(); !errors.Is(err, ErrCorrupt) {
			t.Fatalf("access mode %d: Stage() returned %v, want ErrCorrupt", access, err)
		}
		if written := copyMissingChunks(t, s, good, m); !slices.Equal(written, []int{0, 2, 3}) {
			t.Errorf("access mode %d: the repair fetched chunks %v, want [0 2 3]", access, written)
		}
		if err := stage(); err != nil {
			t.Errorf("access mode %d: Stage() after the repair failed: %v", access, err)
		}
	}
}

func TestLargerContentIsReverifiedLessOftenWhenStaged(t *testing.T) {
	for _, c := range []struct {
		inMemory bool
		size     int64
		want     time.Duration
	}{{false, 4 << 30, 0}, {false, 60 << 30, time.Hour}, {false, 10 << 40, 24 * time.Hour}, {true, 16 << 20, 0}, {true, 17 << 20, 24 * time.Hour}} {
		if got := (&Store{InMemory: c.inMemory}).stagingTrustPeriod(c.size); got != c.want {
			t.Errorf("stagingTrustPeriod(%d) with InMemory = %v returned %s, want %s", c.size, c.inMemory, got, c.want)
		}
	}
}

// An intact file must replace a corrupt stored file, and must not be deduplicated against one.
func TestAddingIntactFileReplacesCorruptStoredCopy(t *testing.T) {
	files := map[string][]byte{"a": randomBytes(1, 2<<20)}
	for _, name := range []string{"same", "other"} {
		s := newStore(t, t.TempDir())
		corruptChunksSilently(t, s, addFiles(t, s, "same", files), 1, 1)
		m := addFiles(t, s, name, files)
		if err := s.Verify(context.Background(), m.Digest()); err != nil || !s.Has(m.Digest()) {
			t.Errorf("Verify() of content %q after Add() returned %v, want intact content", name, err)
		}
	}
}

func TestScrubberFindsSilentCorruptionOncePerInterval(t *testing.T) {
	ctx, dir := context.Background(), t.TempDir()
	s := newStore(t, dir)
	intact := addFiles(t, s, "intact", map[string][]byte{"a": make([]byte, scrubStepBytes+MaxSize)})
	bad := addFiles(t, s, "bad", map[string][]byte{"a": randomBytes(1, 3<<20)})
	corruptChunksSilently(t, s, bad, 1, 0, 2)
	scrub := func(s *Store, now time.Time) (total int64, corrupt int) {
		for b := NewScrubber(s); ; {
			cost, err := b.Step(ctx, now)
			if errors.Is(err, ErrCorrupt) {
				corrupt++
			} else if err != nil || cost > scrubStepBytes {
				t.Fatalf("Scrubber.Step() read %d bytes with error %v, want at most %d bytes and no error", cost, err, scrubStepBytes)
			}
			if total += cost; cost == 0 {
				return total, corrupt
			}
		}
	}
	if total, _ := scrub(s, time.Now()); total != 0 {
		t.Errorf("the scrubber read %d bytes of new content, want 0", total)
	}
	later := time.Now().Add(scrubInterval)
	if total, corrupt := scrub(s, later); total < intact.TotalSize() || corrupt != 1 || s.Has(bad.Digest()) || !s.Has(intact.Digest()) {
		t.Fatalf("the scrubber read %d bytes and found %d corrupt contents, want all intact content read and only the corrupt one dropped", total, corrupt)
	}
	<-s.SuspectsChanged()
	if err := s.VerifySuspects(ctx); err != nil {
		t.Fatal(err)
	}
	c, err := s.Open(bad.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := c.MissingChunks(); !slices.Equal(got, []Range{{0, 1}, {2, 3}}) {
		t.Errorf("MissingChunks() after scrubbing = %v, want chunks 0 and 2", got)
	}
	if total, _ := scrub(newStore(t, dir), later); total != 0 {
		t.Errorf("the scrubber read %d bytes after a restart, want 0", total)
	}
}

func TestStagingTrustsOnlyTheFetchThatItsCallerWaitedFor(t *testing.T) {
	good, s := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, good, "s", map[string][]byte{"a": randomBytes(1, alwaysVerifyMemoryBytes+1)})
	stage := func(requestedAt time.Time) error {
		_, err := stageFiles(context.Background(), s, m.Digest(), filepath.Join(t.TempDir(), "in"),
			StageOptions{UID: -1, GID: -1, Access: Shared, RequestedAt: requestedAt})
		return err
	}
	beforeFetch := time.Now()
	copyMissingChunks(t, s, good, m)
	corruptChunksSilently(t, s, m, 1, 0) // shows whether staging reads the file
	if err := stage(beforeFetch); err != nil {
		t.Errorf("Stage() right after the awaited fetch returned %v, want success without rereading the content", err)
	}
	if err := stage(time.Now()); !errors.Is(err, ErrCorrupt) {
		t.Errorf("a later Stage() returned %v, want ErrCorrupt", err)
	}
}
