package container

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
)

func TestDirModeComesFromTopmostImageLayer(t *testing.T) {
	root := t.TempDir()
	layer := func(name string, folder string, mode fs.FileMode) string {
		t.Helper()
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Join(path, folder), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(filepath.Join(path, folder), mode); err != nil {
			t.Fatal(err)
		}
		return path
	}
	open, shut, bare := layer("open", "tmp", 0o777|fs.ModeSticky), layer("shut", "tmp", 0o700), layer("bare", "etc", 0o755)
	deleted := layer("deleted", "etc", 0o755)
	if err := os.WriteFile(filepath.Join(deleted, "tmp"), nil, 0o644); err != nil { // A regular file stands in for a whiteout device, which only root can create.
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, upper, lower string
		mode               fs.FileMode
		known              bool
	}{
		{"one layer", open, "", 0o777, true},
		{"below", bare, bare + ":" + open + ":" + shut, 0o777, true},
		{"changed above", shut, open, 0o700, true},
		{"in none", bare, bare, 0, false},
		{"deleted above", deleted, open, 0, false},
		{"elsewhere", filepath.Join(root, "gone"), open, 0, false},
		{"not told", "", "", 0, false},
	} {
		if mode, known := (OverlayLayers{c.upper, c.lower}).TopLevelDirMode("tmp"); mode.Perm() != c.mode || known != c.known {
			t.Errorf("%s: TopLevelDirMode() = %v, %v; want %v, %v", c.name, mode, known, c.mode, c.known)
		}
	}
}

// TestExecutableLookupUsesTopmostImageLayer checks that the topmost layer that contains a path
// determines the result, and that a symlink never resolves to an executable on the host.
func TestExecutableLookupUsesTopmostImageLayer(t *testing.T) {
	root := t.TempDir()
	layer := func(name string, files map[string]fs.FileMode, links map[string]string) string {
		t.Helper()
		dir := filepath.Join(root, name)
		for path, mode := range files {
			path = filepath.Join(dir, path)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, mode)); err != nil {
				t.Fatal(err)
			}
		}
		for path, target := range links {
			path = filepath.Join(dir, path)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.Symlink(target, path)); err != nil {
				t.Fatal(err)
			}
		}
		return dir
	}
	upper := layer("upper", map[string]fs.FileMode{"usr/bin/gone": 0, "opt/x": 0o755}, map[string]string{"usr/bin/sh": "dash", "sbin": "/usr/sbin", "bin": "usr/bin"})
	lower := layer("lower", map[string]fs.FileMode{"usr/bin/gone": 0o755, "usr/bin/python": 0o755, "etc/passwd": 0o644}, nil)
	for path, want := range map[string]bool{"/usr/bin/python": true, "/usr/bin/sh": true, "/bin/sh": true, "/opt/x": true, "/usr/bin/gone": false, "/etc/passwd": false,
		"/opt": false, "/usr/bin/none": false, "/sbin/sh": false, "/../lower/usr/bin/python": false} {
		if got := (OverlayLayers{upper, lower}).HasExecutable(path); got != want {
			t.Errorf("HasExecutable(%s) = %v, want %v", path, got, want)
		}
	}
	if (OverlayLayers{}).HasExecutable("/bin/sh") || (OverlayLayers{filepath.Join(root, "away"), lower}).HasExecutable("/usr/bin/python") {
		t.Error("HasExecutable() = true with unknown or missing layers, want false")
	}
}

// TestOverlayUpperDirIsParsedFromMountTable covers Docker with the containerd image store, which does not report the
// upper directory, so the agent reads it from the container's mount table. The sample comes from
// the overlayfs snapshotter of containerd 1.6.20.
func TestOverlayUpperDirIsParsedFromMountTable(t *testing.T) {
	mounts := `79 52 0:41 / / rw,relatime - overlay overlay rw,lowerdir=/c/snapshots/1/fs,upperdir=/c/snapshots/2/fs,workdir=/c/snapshots/2/work
80 79 0:42 / /proc rw,nosuid - proc proc rw
81 79 0:43 / /data rw - overlay overlay rw,lowerdir=/l,upperdir=/other,workdir=/w
`
	if got := parseOverlayUpperDir(mounts); got != "/c/snapshots/2/fs" {
		t.Errorf("parseOverlayUpperDir() = %q, want /c/snapshots/2/fs", got)
	}
	if got := parseOverlayUpperDir("79 52 8:1 / / rw - ext4 /dev/sda1 rw\n"); got != "" {
		t.Errorf("parseOverlayUpperDir() for an ext4 root = %q, want \"\"", got)
	}
}
