package container

import (
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"llmos/agent/exec/procfs"
)

// This file inspects an image's files directly in the runtime's overlay directories, one directory
// per layer. Going through the runtime's API would first mount all layers. Callers fall back to the
// API if the result is inconclusive.

// OverlayLayers holds the host directories of an image's layers, as reported by an overlay storage
// driver.
type OverlayLayers struct{ UpperDir, LowerDir string }

// TopLevelDirMode returns the mode of a directory in the image's root, from the topmost layer that
// has the name. If the name is missing or is not a directory, or the layers are inaccessible, known
// is false.
func (l OverlayLayers) TopLevelDirMode(name string) (mode fs.FileMode, known bool) {
	for _, layer := range append([]string{l.UpperDir}, filepath.SplitList(l.LowerDir)...) {
		if !filepath.IsAbs(layer) || strings.Contains(name, "/") {
			return 0, false
		}
		info, err := os.Lstat(filepath.Join(layer, name))
		if os.IsNotExist(err) {
			if _, err = os.Lstat(layer); err == nil {
				continue
			}
		}
		if err != nil || !info.IsDir() { // may be a whiteout: a device file that marks a deletion
			return 0, false
		}
		return info.Mode(), true
	}
	return 0, false
}

// HasExecutable reports whether the absolute path is an executable file or a symbolic link in the
// topmost layer that has the path. It also returns false if the layers are inaccessible.
func (l OverlayLayers) HasExecutable(path string) bool {
	for _, layer := range append([]string{l.UpperDir}, filepath.SplitList(l.LowerDir)...) {
		root, err := os.OpenRoot(layer) // links in the image must not resolve to host files
		if err != nil {
			return false
		}
		info, err := root.Lstat(strings.TrimPrefix(path, "/"))
		root.Close()
		if err == nil {
			return info.Mode()&fs.ModeSymlink != 0 || info.Mode().IsRegular() && info.Mode()&0o111 != 0
		}
		if !os.IsNotExist(err) {
			return false
		}
	}
	return false
}

// OverlayUpperDir returns the host path of a container's writable layer, from the mount table of
// the container's process pid. It returns "" if the path is unknown.
func OverlayUpperDir(pid int) string {
	table, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/mountinfo")
	if err != nil {
		return ""
	}
	return parseOverlayUpperDir(string(table))
}

func parseOverlayUpperDir(mounts string) string {
	for _, m := range procfs.ParseMounts(mounts) {
		if m.Mountpoint != "/" || m.FSType != "overlay" {
			continue
		}
		for option := range strings.SplitSeq(m.VFSOptions, ",") {
			if upper, found := strings.CutPrefix(option, "upperdir="); found {
				return upper
			}
		}
	}
	return ""
}
