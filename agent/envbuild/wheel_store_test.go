package envbuild

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestExportKeepsRecentWheelsWithinTheLimit(t *testing.T) {
	const wheelBytes = 10_000
	now, received := time.Now(), t.TempDir()
	newStore := func() *wheelStore {
		return &wheelStore{node: t.TempDir(), received: received, used: map[string]string{}}
	}
	has := func(s *wheelStore, key string) bool {
		return s.restore(key, func(wheelRecord) bool { return true }, t.TempDir()) != ""
	}
	// build uses one wheel on a new node, and checks which wheels the next build receives.
	build := func(after time.Duration, key, want string) {
		t.Helper()
		s := newStore()
		if !has(s, key) {
			dir := writeFiles(t, "k.whl", strings.Repeat(key, wheelBytes))
			if err := s.add(key, wheelRecord{Wheel: "k.whl"}, filepath.Join(dir, "k.whl")); err != nil {
				t.Fatal(err)
			}
		}
		now, received = now.Add(after), t.TempDir()
		if err := s.export(received, now, 2.5*wheelBytes); err != nil {
			t.Fatal(err)
		}
		got := ""
		for _, key := range []string{"a", "b", "c", "d"} {
			if has(newStore(), key) {
				got += key
			}
		}
		if got != want {
			t.Fatalf("after a build with %s, the stored wheels are %q, want %q", key, got, want)
		}
	}
	const day = 24 * time.Hour
	build(0, "a", "a")
	build(day, "b", "ab")
	build(day, "a", "ab")
	build(day, "c", "ac")
	build(wheelRetention+day, "d", "d")

	files, _ := filepath.Glob(filepath.Join(received, "d", "*", "k.whl"))
	if err := os.Truncate(files[0], 1); err != nil {
		t.Fatal(err)
	}
	if has(newStore(), "d") {
		t.Error("a truncated wheel was restored")
	}
}
