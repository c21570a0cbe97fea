package nodestatus

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"llmos/proto/taskconventions"
)

// taskPlatform returns the value of Node.task_platform.
var taskPlatform = sync.OnceValue(func() string { return detectPlatform("/") })

// detectPlatform describes what an environment that is built on the host at root depends on: the
// CPU architecture, the distribution's libraries and the default Python.
func detectPlatform(root string) string {
	parts := []string{runtime.GOARCH}
	release, _ := os.ReadFile(filepath.Join(root, "etc/os-release")) // a minimal host has no such file
	for _, key := range []string{"ID=", "VERSION_ID="} {
		for line := range strings.Lines(string(release)) {
			if value, ok := strings.CutPrefix(line, key); ok {
				parts = append(parts, strings.Trim(value, "\"' \n"))
			}
		}
	}
	for _, dir := range filepath.SplitList(taskconventions.DefaultPath) {
		if python, err := filepath.EvalSymlinks(filepath.Join(root, dir, "python3")); err == nil {
			parts = append(parts, filepath.Base(python))
			break
		}
	}
	return strings.Join(parts, "-")
}
