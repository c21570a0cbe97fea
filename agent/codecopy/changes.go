package codecopy

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"llmos/agent/taskfs"
)

// FindChange returns one path in which a running task's directory differs from its uploaded code,
// or "". It prefers a changed or deleted path to a new path. It skips caches and excluded paths.
func FindChange(ctx context.Context, taskDir string, excluded []string) (string, error) {
	x, err := readIndex(taskDir)
	if err != nil {
		return "", err
	}
	w := &Written{}
	if err := w.openHome(taskDir); err != nil {
		return "", err
	}
	defer w.Close()
	isExcluded := func(name string) bool {
		return slices.ContainsFunc(excluded, func(dir string) bool { return strings.HasPrefix(name+"/", dir+"/") })
	}
	missing := maps.Clone(x.Files)
	found := ""
	err = w.home.Walk(func(e *taskfs.Entry) error {
		name := path.Join(e.Dir, e.Name)
		_, isInstalled := x.Files[name]
		delete(missing, name)
		switch {
		case isExcluded(name) || e.Depth == maxScanDepth:
			return fs.SkipDir
		case !isInstalled && (found != "" || isProgramState(e)):
			return fs.SkipDir
		case e.IsDir():
		case !isInstalled:
			found = name
		case !x.isUnchanged(name, fileState{e.Stat.Size, e.Stat.Mtim.Nano()}, fileIdentity{e.Stat.Mode, e.Stat.Ino}):
			found = name
			return fs.SkipAll
		}
		return ctx.Err()
	})
	if errors.Is(err, fs.SkipAll) {
		return found, nil
	} else if err != nil {
		return "", err
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		if !isExcluded(name) {
			return name, nil
		}
	}
	return found, nil
}

// isProgramState reports whether a new entry is a cache or a shell's history. The working directory
// is also HOME.
func isProgramState(e *taskfs.Entry) bool {
	isHidden := e.Depth == 1 && strings.HasPrefix(e.Name, ".")
	return e.Name == "__pycache__" || isHidden && (e.IsDir() || strings.HasSuffix(e.Name, "_history"))
}
