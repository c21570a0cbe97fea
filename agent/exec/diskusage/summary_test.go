package diskusage

import (
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"
)

// TestDiskUsageScanCoversNestedDirsUpToEntryLimit summarizes nested directories with more entries
// than one read batch, and checks that the scan stops at the entry limit.
func TestDiskUsageScanCoversNestedDirsUpToEntryLimit(t *testing.T) {
	dir := t.TempDir()
	newest := time.Unix(4_000_000_000, 0)
	for i := range 2 * readDirBatchSize {
		sub := filepath.Join(dir, strconv.Itoa(i%3))
		if err := os.MkdirAll(sub, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(sub, strconv.Itoa(i)), []byte("abc"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chtimes(filepath.Join(dir, "1", "700"), newest, newest); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink("/", filepath.Join(dir, "2", "root")); err != nil {
		t.Fatal(err)
	}
	whole := Summarize(dir, 10_000)
	if whole.Files != 2*readDirBatchSize+1 || whole.Bytes != 3*2*readDirBatchSize+1 || !whole.Newest.Equal(newest) || whole.Truncated {
		t.Errorf("got %+v", whole)
	}
	if part := Summarize(dir, 100); !part.Truncated || part.Files > 100 || part.Files == 0 {
		t.Errorf("of at most 100 entries: %+v", part)
	}
	if none := Summarize(filepath.Join(dir, "gone"), 100); none != (Summary{}) {
		t.Errorf("of a folder that is not there: %+v", none)
	}
}
