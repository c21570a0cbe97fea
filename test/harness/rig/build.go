package rig

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
)

// binEnv is the environment variable that names a directory of prebuilt binaries. `make test` sets
// it.
const binEnv = "LLMOS_TEST_BIN"

var buildOnce = sync.OnceValues(func() (string, error) {
	root, err := Root()
	if err != nil {
		return "", err
	}
	if dir := os.Getenv(binEnv); dir != "" {
		return filepath.Abs(dir)
	}
	dir, err := os.MkdirTemp("", "llmos-bin-")
	if err != nil {
		return "", err
	}
	cmd := exec.Command("go", "build", "-trimpath", "-o", dir+"/", "./cmd/llmos", "./deploy/jobs/charlm", "./test/faults/chaos", "./test/demo")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build the programs: %w: %s", err, out)
	}
	return dir, nil
})

// BuildVersion builds the llmos binary at path with the given version string.
func BuildVersion(ctx context.Context, path, version string) error {
	root, err := Root()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "go", "build", "-trimpath", "-ldflags", "-s -w -X main.version="+version, "-o", path, "./cmd/llmos")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build llmos %s: %w: %s", version, err, out)
	}
	return nil
}

// BinDir returns a directory that contains the binaries. It uses LLMOS_TEST_BIN if set, and
// otherwise builds the binaries once per process.
func BinDir() (string, error) { return buildOnce() }

// Root returns the repository root, which is the working directory or its nearest ancestor that
// contains go.mod.
func Root() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		parent := filepath.Dir(dir)
		if parent == dir {
			return "", fmt.Errorf("no go.mod in the working directory or its parents")
		}
		dir = parent
	}
}
