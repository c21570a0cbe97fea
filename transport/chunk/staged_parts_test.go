package chunk

import (
	"fmt"
	"path/filepath"
	"testing"
)

// uploadSnapshot stores the files of dir as a code snapshot.
func uploadSnapshot(t *testing.T, s *Store, dir string) Digest {
	t.Helper()
	files, _ := hashSnapshot(t, dir, "")
	c, err := s.OpenForWrite(t.Context(), files.Manifest())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for i := range files.Manifest().NumChunks() {
		raw, err := files.ReadChunk(i, nil)
		if err == nil {
			err = c.WriteChunk(i, raw)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return files.Manifest().Digest()
}

func TestRecyclingNeedsNoMoreSpaceThanACopy(t *testing.T) {
	for name, emptyFiles := range map[string]int{"plain": 0, "packed": maxUnpackedEditedEntries} {
		t.Run(name, func(t *testing.T) {
			disk := mountTmpfs(t, "size=8m") // fits the stored project and one copy
			s := newStore(t, filepath.Join(disk, "store"))
			project := t.TempDir()
			for i := range emptyFiles {
				writeTestFile(t, filepath.Join(project, fmt.Sprint(i)), nil, 0o644)
			}
			spare := &Recycling{}
			for run, data := range [][]byte{randomBytes(1, 3<<20), randomBytes(1, 3<<20), randomBytes(2, 3<<20)} {
				writeTestFile(t, filepath.Join(project, "large"), data, 0o644)
				d := uploadSnapshot(t, s, project)
				task := filepath.Join(disk, fmt.Sprint("task", run))
				_, err := s.StageFiles(t.Context(), d, task, StageOptions{UID: -1, Access: ReadWrite, Recycling: spare})
				if err != nil {
					t.Fatalf("run %d: %v", run, err)
				}
				spare = &Recycling{Dir: task, Offered: spare.Staged}
			}
		})
	}
}
