package chunk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"pgregory.net/rapid"
)

// TestEvictionKeepsPinnedAndOpenContent runs random operations on a small store. Pinned or open
// content must stay complete and readable. Content that cannot fit must be rejected without
// evicting anything.
func TestEvictionKeepsPinnedAndOpenContent(t *testing.T) {
	inMemory := "/dev/shm" // syncs are free on a tmpfs
	if _, err := os.Stat(inMemory); err != nil {
		inMemory = t.TempDir()
	}
	src := newStore(t, t.TempDir())
	const kinds, unit = 6, 10_000
	all := make([]*Manifest, kinds)
	for i := range all {
		all[i] = addFiles(t, src, "s", map[string][]byte{"a": randomBytes(uint64(i), (1+i%3)*unit)})
	}
	rapid.Check(t, func(rt *rapid.T) {
		dir, err := os.MkdirTemp(inMemory, "store")
		if err != nil {
			t.Fatal(err)
		}
		defer os.RemoveAll(dir)
		s := newStore(t, dir)
		s.Bytes = 5 * unit
		pins, open := map[int]int{}, map[int]*Content{}
		for range rapid.IntRange(1, 25).Draw(rt, "steps") {
			i := rapid.IntRange(0, kinds-1).Draw(rt, "content")
			d := all[i].Digest()
			switch rapid.SampledFrom([]string{"fetch", "fetch", "pin", "unpin", "open", "close", "drop", "restart"}).Draw(rt, "action") {
			case "fetch":
				before := s.Usage()
				c, err := s.OpenForWrite(context.Background(), all[i])
				if err != nil {
					if !errors.Is(err, ErrNoSpace) || s.Usage() != before || before.Pinned+all[i].TotalSize() <= s.Bytes {
						rt.Fatalf("OpenForWrite() returned %v and changed usage from %+v to %+v, want ErrNoSpace without eviction, and only if pinned content leaves too little space", err, before, s.Usage())
					}
					continue
				}
				if err := c.Close(); err != nil {
					rt.Fatal(err)
				}
				copyMissingChunks(t, s, src, all[i])
			case "pin":
				if s.Pin(d) == nil {
					pins[i]++
				}
			case "unpin":
				if pins[i] > 0 {
					s.Unpin(d)
					pins[i]--
				}
			case "open":
				if c, err := s.Open(d); err == nil && open[i] == nil {
					open[i] = c
				} else if err == nil {
					_ = c.Close()
				}
			case "close":
				if c := open[i]; c != nil {
					delete(open, i)
					if err := c.Close(); err != nil {
						rt.Fatal(err)
					}
				}
			case "drop":
				s.RemoveIfUnpinned(d)
			case "restart":
				if len(open) == 0 {
					s = newStore(t, dir)
					s.Bytes = 5 * unit
					pins = map[int]int{}
				}
			}
			if u := s.Usage(); u.Bytes > s.Bytes {
				rt.Fatalf("Usage() = %+v, want at most %d bytes", u, s.Bytes)
			}
			for k, n := range pins {
				if n > 0 && !s.Has(all[k].Digest()) {
					rt.Fatalf("Has() of the pinned content %d = false, want true", k)
				}
			}
			for k, c := range open {
				if _, err := c.ReadChunk(0, nil); err != nil {
					rt.Fatalf("ReadChunk() of the open content %d failed: %v", k, err)
				}
			}
		}
		for _, c := range open {
			_ = c.Close()
		}
	})
}

// TestEvictionRemovesLeastRecentlyUsedFirst also checks that the eviction order survives a restart.
func TestEvictionRemovesLeastRecentlyUsedFirst(t *testing.T) {
	dir := t.TempDir()
	src, s := newStore(t, t.TempDir()), newStore(t, dir)
	var all []*Manifest
	for i := range 4 {
		all = append(all, addFiles(t, src, fmt.Sprint(i), map[string][]byte{"a": randomBytes(uint64(i), 1000)}))
	}
	for _, m := range all[:3] {
		copyMissingChunks(t, s, src, m)
	}
	if _, err := stageContent(context.Background(), s, all[0].Digest(), filepath.Join(t.TempDir(), "resume"), ReadWrite); err != nil {
		t.Fatal(err)
	}
	s = newStore(t, dir)
	s.Bytes = 3000
	copyMissingChunks(t, s, src, all[3])
	for i, want := range []bool{true, false, true, true} {
		if s.Has(all[i].Digest()) != want {
			t.Errorf("Has() of content %d after eviction = %v, want %v", i, !want, want)
		}
	}
}
