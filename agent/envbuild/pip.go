package envbuild

import (
	"context"
	"os"
	"path/filepath"
	"slices"
)

// This file makes pip work in an environment that uv has created. pip stays outside the package
// directory, so the installed packages are exactly the project's, and "uv sync" does not remove pip.

// extractPip is a Python program that extracts the pip that comes with Python into the directory argv[1].
const extractPip = `import glob, sys, sysconfig, zipfile
dirs = [sysconfig.get_config_var("WHEEL_PKG_DIR"), sysconfig.get_path("stdlib") + "/ensurepip/_bundled"]
wheel = zipfile.ZipFile([w for d in dirs if d for w in sorted(glob.glob(d + "/pip-*.whl"), reverse=True)][0])
wheel.extractall(sys.argv[1], [name for name in wheel.namelist() if name.startswith("pip/")])`

func (b *builder) hasPipPackage() bool { return exists(filepath.Join(b.sitePackages(), "pip")) }

// providePip makes the commands "pip" and "python -m pip" work, if pip is available. Otherwise those
// commands report the error.
func (b *builder) providePip(ctx context.Context) {
	site, dir := b.sitePackages(), filepath.Join(b.root, pipDir)
	if site == "" || b.hasPipPackage() {
		return
	}
	if !exists(dir) && b.command(ctx, b.python(), "-I", "-c", extractPip, dir).Run() != nil && b.uv != "" {
		install := b.command(ctx, b.uv, "pip", "install", "--python", b.python(), "--target", dir, "pip")
		install.Env = append(slices.Clip(b.Env), "UV_HTTP_RETRIES=0")
		_ = install.Run()
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			if e.Name() != "pip" {
				_ = os.RemoveAll(filepath.Join(dir, e.Name()))
			}
		}
	}
	if !exists(filepath.Join(dir, "pip")) {
		return
	}
	// A pip that a user installs comes earlier in the search path.
	_ = os.WriteFile(filepath.Join(site, "llmos-pip.pth"), []byte(dir+"\n"), 0o644)
	for _, name := range []string{"pip", "pip3"} {
		_ = os.WriteFile(filepath.Join(b.prefix, "bin", name), []byte("#!/bin/sh\nexec \"${0%/*}/python\" -m pip \"$@\"\n"), 0o755)
	}
}
