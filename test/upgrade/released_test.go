package upgrade

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"llmos/fsm"
	"llmos/test/releases"
	"llmos/test/rig"
)

// release is a row of the release table.
type release = releases.Release

// baseEnv selects a release by its commit. make e2e-upgrade sets it from BASE.
const baseEnv = "LLMOS_TEST_BASE"

// baseRelease returns the release that baseEnv selects. The default is the latest release.
func baseRelease(t *testing.T) release {
	t.Helper()
	commit := os.Getenv(baseEnv)
	if commit == "" {
		return releases.Latest()
	}
	var commits []string
	for _, r := range releases.All() {
		if r.Commit == commit {
			return r
		}
		commits = append(commits, r.Commit)
	}
	t.Fatalf("%s is not a released commit; use one of %v", commit, commits)
	return release{}
}

// needsStateVersionRaise reports whether an upgrade from r raises the state version.
func needsStateVersionRaise(r release) bool { return r.StateVersion < fsm.StateVersion }

// buildRelease returns the directory that contains the release's binaries. The binaries are cached between runs.
func buildRelease(ctx context.Context, t *testing.T, r release) (binaryPath string) {
	t.Helper()
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	commit, err := rig.FindCommit(ctx, root, r.Commit)
	if err != nil {
		t.Fatal(err)
	}
	const replay = "test/upgrade/replay/main.go"
	added := map[string]string{replay: filepath.Join(root, replay)}
	if r.ShimDir != "" {
		added[filepath.Join(r.ShimDir, runtime.GOARCH+".gz")] = buildShim(ctx, t, commit)
	}
	bin, err := commit.BinDir(ctx, rig.BuildConfig{Name: "upgrade", Overlay: added,
		Packages: []string{"./cmd/llmos", "./deploy/jobs/charlm", "./test/upgrade/replay"}})
	if err != nil {
		t.Fatal(err)
	}
	return bin
}

// buildShim builds and compresses a commit's shim as agent/shimbinary/build does, and returns the file's path.
func buildShim(ctx context.Context, t *testing.T, commit rig.Commit) (binaryPath string) {
	t.Helper()
	cgo := os.Getenv("CGO_ENABLED")
	t.Setenv("CGO_ENABLED", "0")
	defer t.Setenv("CGO_ENABLED", cgo)
	bin, err := commit.BinDir(ctx, rig.BuildConfig{Name: "shim", Packages: []string{"./cmd/shim"}})
	if err != nil {
		t.Fatal(err)
	}
	shim, err := os.ReadFile(filepath.Join(bin, "shim"))
	if err != nil {
		t.Fatal(err)
	}
	var compressed bytes.Buffer
	w := gzip.NewWriter(&compressed)
	_, err = w.Write(shim)
	file := filepath.Join(t.TempDir(), "shim.gz")
	if err := errors.Join(err, w.Close(), os.WriteFile(file, compressed.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
	return file
}
