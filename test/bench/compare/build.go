package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"

	"llmos/test/harness/rig"
)

// countingFile is the path of package allocations. The file is overlaid on every tree, including
// trees that predate the package.
const countingFile = "test/bench/compare/allocations/allocations.go"

// countingMain is overlaid on cmd/llmos to make the binary report its allocations.
const countingMain = `package main

import "llmos/test/bench/compare/allocations"

func init() { allocations.StartReporting() }
`

// buildBoth builds llmos at the named commit, using a cache, and builds the current tree into dir.
// Both builds use the same configuration. The allocation counter is added with a build overlay, so
// neither tree is modified.
func buildBoth(ctx context.Context, name, dir string) (base, commit string, err error) {
	root, err := rig.Root()
	if err != nil {
		return "", "", err
	}
	recipe, err := countingBuildConfig(ctx, root, dir)
	if err != nil {
		return "", "", err
	}
	c, err := rig.FindCommit(ctx, root, name)
	if err != nil {
		return "", "", err
	}
	if base, err = c.BinDir(ctx, recipe); err != nil {
		return "", "", err
	}
	return base, c.ID, rig.Build(ctx, root, dir, recipe)
}

// countingBuildConfig returns the configuration for both builds. Its name, which is the cache key,
// depends on the counting code, the Go version and the Go settings.
func countingBuildConfig(ctx context.Context, root, dir string) (rig.BuildConfig, error) {
	counting, err := os.ReadFile(filepath.Join(root, countingFile))
	if err != nil {
		return rig.BuildConfig{}, err
	}
	settings, err := exec.CommandContext(ctx, "go", "env", "-changed").Output()
	if err != nil {
		return rig.BuildConfig{}, fmt.Errorf("ask go for its settings: %w", err)
	}
	sum := sha256.Sum256(slices.Concat(counting, []byte(countingMain+runtime.Version()), settings))
	start := filepath.Join(dir, "counting.go")
	if err := os.WriteFile(start, []byte(countingMain), 0o644); err != nil {
		return rig.BuildConfig{}, err
	}
	return rig.BuildConfig{Name: fmt.Sprintf("compare-%x", sum[:4]), Version: "compared", Packages: []string{"./cmd/llmos"}, Overlay: map[string]string{
		countingFile: filepath.Join(root, countingFile), "cmd/llmos/bench_allocations.go": start}}, nil
}
