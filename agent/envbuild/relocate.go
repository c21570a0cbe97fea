package envbuild

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"llmos/transport/dirtree"
)

// relocationFile is the file in an environment that lists what Relocate has to do. Stored
// environments outlive upgrades, so its format must stay readable.
const relocationFile = "relocation.json"

// Limits on the work of Relocate, which runs in the agent on a file that a user wrote.
const (
	maxTextFileBytes  = 16 << 20
	maxRewrittenBytes = 1 << 30
	maxRelocations    = 200_000 // files and links
	binaryProbeBytes  = 8 << 10 // a file is binary if it has a NUL byte in this many first bytes
)

// relocation describes the parts of an environment that depend on its location.
type relocation struct {
	Root    string            `json:"root"`    // where the environment was built
	Workdir string            `json:"workdir"` // the parent of Root; stands for the task's working directory
	Files   []string          `json:"files"`   // text files that contain one of those paths
	Links   map[string]string `json:"links"`   // targets by path
}

// prepareRelocation writes the relocation file of a finished environment, and returns the environment's
// size. It also replaces all symbolic links with entries in that file, because an artifact cannot contain
// a link to the node's Python.
func prepareRelocation(root string, l layout) (files, size int64, err error) {
	r := relocation{Root: root, Workdir: filepath.Dir(root), Links: map[string]string{}}
	if l.Subdir == "" {
		r.Links[l.SourceDir] = r.Workdir
	}
	err = walk(dirtree.Local(root), ".", nil, func(e *dirtree.ListedEntry) error {
		switch {
		case e.Mode.IsDir():
			return nil
		case e.IsSymlink():
			r.Links[e.Path] = e.Link
			return os.Remove(e.DiskPath())
		}
		files++
		size += e.Size
		text, err := readText(os.Open, e.DiskPath())
		if bytes.Contains(text, []byte(root)) {
			r.Files = append(r.Files, e.Path)
		}
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	return files, size, writeJSON(filepath.Join(root, relocationFile), r)
}

// readText returns the content of a text file of at most maxTextFileBytes, and nil for another regular file.
func readText(open func(string) (*os.File, error), name string) ([]byte, error) {
	f, err := open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if info, err := f.Stat(); err != nil || info.Size() > maxTextFileBytes {
		return nil, err
	}
	start, err := io.ReadAll(io.LimitReader(f, binaryProbeBytes))
	if err != nil || bytes.IndexByte(start, 0) >= 0 {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(start), f), maxTextFileBytes))
}

// Relocate prepares the copy of an environment in dir for tasks that see the copy at the path at. No
// task may have access to dir yet. Relocate never writes outside dir, and never modifies an existing
// file, which may be a hard link into the content store.
func Relocate(dir, at string, owner Owner) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	data, _, err := readLimited(root, relocationFile)
	var r relocation
	if err == nil {
		err = json.Unmarshal(data, &r)
	}
	if err != nil {
		return fmt.Errorf("the artifact is not an environment that llmos built: %w", err)
	}
	// With a short path, the replacement could make a file many times larger.
	if len(r.Workdir) < len("/a/tasks/") || !strings.HasPrefix(r.Root, r.Workdir) || len(r.Files)+len(r.Links) > maxRelocations {
		return errors.New("the environment's " + relocationFile + " is invalid or too large")
	}
	workdir := filepath.Join(at, workdirLink)
	replacer, written := strings.NewReplacer(r.Root, at, r.Workdir, workdir), 0
	for _, name := range r.Files {
		data, mode, err := readLimited(root, name)
		if err != nil {
			return err
		}
		if written += len(data) + bytes.Count(data, []byte(r.Workdir))*len(workdir); written > maxRewrittenBytes {
			return errors.New("too many files of the environment contain its path")
		}
		if err := owner.replaceText(root, name, data, mode, replacer); err != nil {
			return err
		}
	}
	for name, target := range r.Links {
		if err := owner.symlink(root, replacer.Replace(target), name); err != nil {
			return err
		}
	}
	return nil
}

// replaceText replaces a file that has the given data and mode with a new file, unless nothing changes.
func (o Owner) replaceText(root *os.Root, name string, data []byte, mode fs.FileMode, replacer *strings.Replacer) error {
	text := replacer.Replace(string(data))
	if text == string(data) {
		return nil
	}
	if err := root.Remove(name); err != nil {
		return err
	}
	if err := root.WriteFile(name, []byte(text), 0o600); err != nil {
		return err
	}
	if err := root.Chmod(name, mode&0o755|0o444); err != nil {
		return err
	}
	return o.chown(root, name)
}

// readLimited returns the content and permissions of a regular file of at most maxTextFileBytes.
func readLimited(root *os.Root, name string) ([]byte, fs.FileMode, error) {
	info, err := root.Lstat(name)
	if err != nil {
		return nil, 0, err
	}
	if !info.Mode().IsRegular() || info.Size() > maxTextFileBytes {
		return nil, 0, fmt.Errorf("%s is not a regular file of at most %d bytes", name, maxTextFileBytes)
	}
	data, err := root.ReadFile(name)
	return data, info.Mode().Perm(), err
}
