package codecopy

import (
	"context"
	"maps"
	"path"
	"slices"
	"strings"

	"llmos/transport/dirtree"
)

// FindChange returns one path in which a running task's directory differs from its uploaded code,
// or "". It prefers a changed or deleted path to a new path. It skips caches and excluded paths.
func FindChange(ctx context.Context, taskDir string, excluded []string) (string, error) {
	x, err := readIndex(taskDir)
	if err != nil {
		return "", err
	}
	isExcluded := func(name string) bool {
		return slices.ContainsFunc(excluded, func(dir string) bool { return strings.HasPrefix(name+"/", dir+"/") })
	}
	missing := maps.Clone(x.Files)
	delete(missing, ".")
	var added, changed string
	w := &Written{}
	err = w.walkHome(ctx, taskDir, func(e *dirtree.ListedEntry) (skip bool) {
		_, isInstalled := x.Files[e.Path]
		delete(missing, e.Path)
		switch {
		case changed != "" || isExcluded(e.Path), !isInstalled && (added != "" || isProgramState(e)):
			return true
		case e.Mode.IsDir():
		case !isInstalled:
			added = e.Path
		case !x.isUnchangedEntry(e):
			changed = e.Path
		}
		return false
	})
	if err != nil {
		return "", err
	}
	if w.Close(); changed != "" {
		return changed, nil
	}
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		if !isExcluded(name) {
			return name, nil
		}
	}
	return added, nil
}

// isProgramState reports whether a new entry is a cache or a shell's history. The working directory
// is also HOME.
func isProgramState(e *dirtree.ListedEntry) bool {
	isHidden := path.Dir(e.Path) == "." && strings.HasPrefix(e.Path, ".")
	return path.Base(e.Path) == "__pycache__" || isHidden && (e.Mode.IsDir() || strings.HasSuffix(e.Path, "_history"))
}
