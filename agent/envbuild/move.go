package envbuild

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"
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
	return fs.WalkDir(root.FS(), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.Type() == fs.ModeSymlink:
			return moveLink(root, name, replacer, owner)
		case !d.Type().IsRegular() || !isSmallTextFile(root, name):
			return nil
		}
		data, mode, err := readLimited(root, name)
		if err != nil {
			return err
		}
		return owner.replaceText(root, name, data, mode, replacer)
	})
}

func isSmallTextFile(root *os.Root, name string) bool {
	f, err := root.Open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() > maxTextFileBytes {
		return false
	}
	start, err := io.ReadAll(io.LimitReader(f, binaryProbeBytes))
	return err == nil && bytes.IndexByte(start, 0) < 0
}

func moveLink(root *os.Root, name string, replacer *strings.Replacer, owner Owner) error {
	target, err := root.Readlink(name)
	if err != nil || replacer.Replace(target) == target {
		return err
	}
	if err := root.Remove(name); err != nil {
		return err
	}
	if err := root.Symlink(replacer.Replace(target), name); err != nil {
		return err
	}
	return owner.chown(root, name)
}
