package rig

import (
	"bytes"
	"compress/gzip"
	"context"
	"os"
	"path/filepath"
	"runtime"

	"llmos/test/harness/releases"
)

// ReleaseBinDir returns the directory that contains a release's binaries. The binaries are cached
// between runs.
func ReleaseBinDir(ctx context.Context, r releases.Release) (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	commit, err := FindCommit(ctx, root, r.Commit)
	if err != nil {
		return "", err
	}
	const replay = "test/upgrade/replay/main.go"
	added := map[string]string{replay: filepath.Join(root, replay)}
	if r.ShimDir != "" {
		dir, err := os.MkdirTemp("", "llmos-shim-")
		if err != nil {
			return "", err
		}
		defer os.RemoveAll(dir)
		shim := filepath.Join(dir, "shim.gz")
		if err := commit.writeCompressedShim(ctx, shim); err != nil {
			return "", err
		}
		added[filepath.Join(r.ShimDir, runtime.GOARCH+".gz")] = shim
	}
	packages := []string{"./cmd/llmos", "./deploy/jobs/charlm", "./test/upgrade/replay"}
	return commit.BinDir(ctx, BuildConfig{Name: "upgrade", Overlay: added, Packages: packages})
}

// writeCompressedShim builds the commit's task shim in the form that the llmos binary embeds.
func (c Commit) writeCompressedShim(ctx context.Context, file string) error {
	bin, err := c.BinDir(ctx, BuildConfig{Name: "shim", Packages: []string{"./cmd/shim"}, Env: []string{"CGO_ENABLED=0"}})
	if err != nil {
		return err
	}
	shim, err := os.ReadFile(filepath.Join(bin, "shim"))
	if err != nil {
		return err
	}
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	if _, err := w.Write(shim); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	return os.WriteFile(file, compressed.Bytes(), 0o644)
}
