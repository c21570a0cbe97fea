package envbuild

import (
	"errors"
	"io/fs"
	"os"
	"strings"

	"llmos/transport/dirtree"
)

// This file adjusts an environment that a task has already used to a new location.

// minMovedPathBytes keeps a replacement from making a file many times larger.
const minMovedPathBytes = 8

// A Location holds the paths at which a task sees its environment and its working directory.
type Location struct {
	Root    string `json:"root"`
	Workdir string `json:"workdir"`
}

// Move replaces the paths of from in the text files and links of dir. The paths differ only on nodes that
// cannot mount directories. No task may have access to dir.
func Move(dir string, from, to Location, owner Owner) error {
	if from == to {
		return nil
	}
	if min(len(from.Root), len(from.Workdir)) < minMovedPathBytes {
		return errors.New("the record of the environment's earlier location is invalid")
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	replacer := strings.NewReplacer(from.Root, to.Root, from.Workdir, to.Workdir)
	return walk(root, ".", nil, func(e *dirtree.ListedEntry) error {
		if target := replacer.Replace(e.Link); target != e.Link {
			if err := root.Remove(e.Path); err != nil {
				return err
			}
			return owner.symlink(root, target, e.Path)
		}
		if !e.Mode.IsRegular() {
			return nil
		}
		text, err := readText(root.Open, e.Path)
		if err != nil && !errors.Is(err, fs.ErrPermission) {
			return err
		}
		return owner.replaceText(root, e.Path, text, e.Mode, replacer)
	})
}
