package envbuild

import (
	"cmp"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/util/removeall"
)

// This file gives a build its own pip and uv caches, which share only downloads with the node's caches.
// Both installers identify a built wheel by its source alone, so their built wheels can be outdated.

// downloadPrefixes match the entries of each installer's cache that contain no sources and no build
// results. uv compiles inside its cached sources, which therefore contain outdated object files.
var downloadPrefixes = map[string][]string{
	"pip": {"http"},
	"uv":  {".lock", "archive-", "wheels-", "simple-", "flat-index-", "interpreter-", "python-"},
}

// privateCache is the cache of one installer during one build.
type privateCache struct {
	installer   string
	dir, shared string
}

// cacheHome returns the directory in which the job's programs keep their caches.
func (b *builder) cacheHome() string {
	return cmp.Or(lookupEnv(b.Env, "XDG_CACHE_HOME"), filepath.Join(lookupEnv(b.Env, "HOME"), ".cache"))
}

// sharedCacheDir returns the cache that an installer would use in a task.
func (b *builder) sharedCacheDir(ctx context.Context, installer string) string {
	dir := b.settings.pipCacheDir
	if installer == "uv" {
		dir = lookupEnv(b.Env, "UV_CACHE_DIR")
	}
	if installer == "uv" && b.uv != "" && !b.settings.noCache {
		out, _ := b.command(ctx, b.uv, "cache", "dir").Output() // the installation reports invalid settings
		dir = strings.TrimSpace(string(out))
	}
	if filepath.IsAbs(dir) {
		return dir
	}
	return filepath.Join(b.cacheHome(), installer)
}

// newPrivateCache creates a cache with links to the downloads in the cache shared. The new cache is inside
// shared, because uv renames files from one entry to another. If shared is not writable, the new cache is
// an empty directory in scratch.
func newPrivateCache(installer, shared, scratch string) privateCache {
	c := privateCache{installer: installer, shared: shared}
	_ = os.MkdirAll(shared, 0o755) // MkdirTemp then fails too
	var err error
	if c.dir, err = os.MkdirTemp(shared, "llmos-build-"); err != nil {
		return privateCache{installer: installer, dir: filepath.Join(scratch, installer)}
	}
	for _, name := range c.downloadsIn(shared) {
		_ = os.Symlink(filepath.Join(shared, name), filepath.Join(c.dir, name)) // the installer downloads the files again
	}
	return c
}

// variable returns the environment variable that selects the cache, as NAME=value.
func (c privateCache) variable() string { return strings.ToUpper(c.installer) + "_CACHE_DIR=" + c.dir }

func (c privateCache) downloadsIn(dir string) (names []string) {
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		hasPrefix := func(prefix string) bool { return strings.HasPrefix(e.Name(), prefix) }
		if slices.ContainsFunc(downloadPrefixes[c.installer], hasPrefix) {
			names = append(names, e.Name())
		}
	}
	return names
}

// close moves new downloads to the shared cache, and deletes the rest. The agent's limit on the size of
// the caches covers the files that remain after an error.
func (c privateCache) close() {
	if c.shared == "" {
		return
	}
	c.removeUnpackedWheels()
	for _, name := range c.downloadsIn(c.dir) {
		if to := filepath.Join(c.shared, name); !exists(to) {
			_ = os.Rename(filepath.Join(c.dir, name), to)
		}
	}
	_ = removeall.Writable(c.dir)
}

// removeUnpackedWheels deletes the unpacked copies of built wheels, which uv keeps among its downloads. A
// link next to each wheel names the copy.
func (c privateCache) removeUnpackedWheels() {
	_ = filepath.WalkDir(c.dir, func(link string, d fs.DirEntry, err error) error {
		if err != nil || d.Type() != fs.ModeSymlink || !exists(link+".whl") {
			return nil
		}
		target, _ := os.Readlink(link)
		if bucket := filepath.Base(filepath.Dir(target)); strings.HasPrefix(bucket, "archive-") && filepath.Base(target) != ".." {
			_ = os.RemoveAll(filepath.Join(c.dir, bucket, filepath.Base(target)))
		}
		return nil
	})
}
