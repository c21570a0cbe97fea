package cli

import (
	"runtime"
	"strings"

	"llmos/proto/fault"
)

// mayShareFilesWithNodes reports whether the working directory and the Python environment of this
// machine can also exist on the nodes, which run Linux.
const mayShareFilesWithNodes = runtime.GOOS == "linux"

// nodeWorkdir resolves the value of --workdir to a POSIX path on the nodes.
func (a *app) nodeWorkdir(dir string) (string, error) {
	if runtime.GOOS != "windows" {
		return a.absPath(dir)
	}
	if dir == "" || strings.HasPrefix(dir, "/") {
		return dir, nil
	}
	return "", invalidInputf("cannot use %s, because the nodes cannot access a directory on a Windows machine", fault.Quoted(dir)).
		At("--workdir", 0).Hint("use an absolute path on the nodes, such as /shared/project")
}
