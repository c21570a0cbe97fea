package chunk

import (
	"bytes"
	"context"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func newStore(t testing.TB, dir string) *Store {
	t.Helper()
	s, err := OpenStore(dir, Limits{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// randomBytes returns n pseudorandom bytes that are determined by seed.
func randomBytes(seed uint64, n int) []byte {
	out := make([]byte, n)
	r := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	_, _ = r.Read(out)
	return out
}

// addFiles adds a directory with the given name and files to the store.
func addFiles(t testing.TB, s *Store, name string, files map[string][]byte) *Manifest {
	t.Helper()
	dir := t.TempDir()
	for path, data := range files {
		full := filepath.Join(dir, name, path)
		if err := os.MkdirAll(filepath.Dir(full), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(full, data, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	m, err := addPath(context.Background(), s, root, name)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// addPath adds the file or directory name of root to the store. Each file is one entry of the manifest.
func addPath(ctx context.Context, s *Store, root *os.Root, name string) (*Manifest, error) {
	src := TreeSource{Name: name, Root: root, OwnerUID: -1}
	err := fs.WalkDir(root.FS(), name, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		src.Files = append(src.Files, TreeFile{Path: "." + path[len(name):], Mode: info.Mode(), Size: info.Size(), SourcePath: path})
		return nil
	})
	if err != nil {
		return nil, err
	}
	return s.AddTree(ctx, src)
}

// stageContent is like stageFiles for the user of the test.
func stageContent(ctx context.Context, s *Store, d Digest, dir string, access AccessMode) (string, error) {
	return stageFiles(ctx, s, d, dir, StageOptions{UID: -1, GID: -1, Access: access})
}

// stageFiles replaces dir with a directory that has the files of a manifest, and returns the path of the content.
func stageFiles(ctx context.Context, s *Store, d Digest, dir string, o StageOptions) (staged string, err error) {
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	err = s.Stage(ctx, d, o, func(c *Content, stager *Stager) error {
		staged = filepath.Join(dir, c.manifest.Name())
		for file, e := range c.manifest.Entries {
			if e.Dir {
				continue
			}
			dst := filepath.Join(dir, e.Path)
			if err := os.MkdirAll(filepath.Dir(dst), 0o755); err != nil {
				return err
			}
			isLinked, err := stager.Place(ctx, file, dst, time.Time{})
			if err == nil && !isLinked {
				err = os.Chmod(dst, e.Mode)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	return staged, err
}

// TestContentRoundTripsWithChunksOutOfOrder adds content, copies its chunks to a second store out
// of order, and stages the content from that store.
func TestContentRoundTripsWithChunksOutOfOrder(t *testing.T) {
	ctx := context.Background()
	files := map[string][]byte{"model.bin": randomBytes(1, 5<<20+77), "opt/state": randomBytes(2, 3<<20), "opt/empty": nil, "small": []byte("x")}
	sourceStore, destStore := newStore(t, t.TempDir()), newStore(t, t.TempDir())
	m := addFiles(t, sourceStore, "step-5", files)
	from, err := sourceStore.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	decoded, err := DecodeManifest(m.Digest(), from.Manifest().Encode())
	if err != nil {
		t.Fatal(err)
	}
	to, err := destStore.OpenForWrite(ctx, decoded)
	if err != nil {
		t.Fatal(err)
	}
	for _, i := range rand.Perm(m.NumChunks()) {
		raw, err := from.ReadChunk(i, nil)
		if err != nil {
			t.Fatal(err)
		}
		if destStore.Has(m.Digest()) {
			t.Fatal("Has() = true before all chunks were written, want false")
		}
		if err := to.WriteChunk(i, raw); err != nil {
			t.Fatal(err)
		}
	}
	if !to.IsComplete() || !destStore.Has(m.Digest()) || to.MissingChunks() != nil {
		t.Fatal("the content is incomplete after writing every chunk, want it complete")
	}
	if err := to.Close(); err != nil {
		t.Fatal(err)
	}
	path, err := stageContent(ctx, destStore, m.Digest(), filepath.Join(t.TempDir(), "resume"), ReadWrite)
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range files {
		if got, err := os.ReadFile(filepath.Join(path, name)); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the staged file %s has %d bytes, want the original %d bytes (error %v)", name, len(got), len(want), err)
		}
	}
}
