package exec

import (
	"os"
	"path/filepath"
	"strings"
)

// RestoreDir returns the directory for the on-demand mount of the task in dir. See package
// agent/ondemand.
func RestoreDir(dir string) string { return filepath.Join(dir, "restore") }

// UpperDir returns the directory that holds the local files of a subdirectory of the task directory, while
// an on-demand mount covers that subdirectory.
func UpperDir(dir, name string) string { return filepath.Join(RestoreDir(dir), upperDirPrefix+name) }

const upperDirPrefix = "upper."

// LayerOfUpperDir reverses UpperDir for the name of an entry in RestoreDir.
func LayerOfUpperDir(entry string) (name string, found bool) {
	return strings.CutPrefix(entry, upperDirPrefix)
}

// LocalHomeDir returns the directory with those files of HomeDir that use the node's disk. It serves
// only to measure that use.
func LocalHomeDir(dir string) string {
	upper := UpperDir(dir, workDirName)
	if _, err := os.Lstat(upper); err == nil {
		return upper
	}
	return HomeDir(dir)
}
