package chunk

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

func TestDamagedHashCacheNeverChangesTheDigest(t *testing.T) {
	var files []TreeFile
	for i := range 10 {
		data := randomBytes(uint64(i), 100)
		files = append(files, TreeFile{Path: fmt.Sprint(i), Size: 100, Reader: bytes.NewReader(data), Stamp: stampKey{byte(i + 1)}})
	}
	cacheDir := t.TempDir()
	hash := func() (_ *LocalFiles, bytesRead int64) {
		l, err := HashFiles(t.Context(), "code", files, LoadHashCache(cacheDir, "/project"), func(n int64) { bytesRead += n })
		if err != nil {
			t.Fatal(err)
		}
		return l, bytesRead
	}
	want, _ := hash()
	for name, damage := range map[string]func(){
		"a truncated cache": func() {
			if err := os.Truncate(want.cache.path, 10); err != nil {
				t.Fatal(err)
			}
		},
		"a corrupt cache": func() { flipBitInFile(t, want.cache.path, 500) },
		"concurrent saves": func() {
			var saves sync.WaitGroup
			for range 8 {
				saves.Go(func() { want.cache.save(want) })
			}
			saves.Wait()
		},
	} {
		damage()
		first, _ := hash()
		second, bytesRead := hash()
		if first.manifest.digest != want.manifest.digest || second.manifest.digest != want.manifest.digest {
			t.Errorf("HashFiles() returned another digest after %s", name)
		}
		if bytesRead != 0 {
			t.Errorf("the second HashFiles() after %s read %d bytes, want 0", name, bytesRead)
		}
	}
}

func TestTrimHashCachesBoundsTheDirectory(t *testing.T) {
	dir := t.TempDir()
	for i := range maxHashCaches + 3 {
		if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	trimHashCaches(dir)
	if entries, _ := os.ReadDir(dir); len(entries) != maxHashCaches {
		t.Errorf("trimHashCaches() left %d caches, want %d", len(entries), maxHashCaches)
	}
}
