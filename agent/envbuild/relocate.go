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
	Workdir string            `json:"workdir"` // where the project was; an editable install refers to it
	Files   []string          `json:"files"`   // text files that contain Workdir, which is a prefix of Root
	Links   map[string]string `json:"links"`   // targets by path
}

// prepareRelocation writes the relocation file of a finished environment. It also replaces all symbolic
// links with entries in that file, because an artifact cannot contain a link to the node's Python.
func prepareRelocation(root, workdir string) error {
	r := relocation{Root: root, Workdir: workdir, Links: map[string]string{}}
	err := fs.WalkDir(os.DirFS(root), ".", func(name string, d fs.DirEntry, err error) error {
		path := filepath.Join(root, name)
		switch {
		case err != nil, d.IsDir():
			return err
		case d.Type() == fs.ModeSymlink:
			if r.Links[name], err = os.Readlink(path); err != nil {
				return err
			}
			return os.Remove(path)
		case !d.Type().IsRegular():
			return os.Remove(path)
		}
		found, err := isTextContaining(path, workdir)
		if found {
			r.Files = append(r.Files, name)
		}
		return err
	})
	if err != nil {
		return err
	}
	data, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(root, relocationFile), data, 0o644)
}

// isTextContaining reports whether the file at path is a text file that contains text.
func isTextContaining(path, text string) (bool, error) {
	f, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	start, err := io.ReadAll(io.LimitReader(f, binaryProbeBytes))
	if err != nil || bytes.IndexByte(start, 0) >= 0 {
		return false, err
	}
	all, err := io.ReadAll(io.LimitReader(io.MultiReader(bytes.NewReader(start), f), maxTextFileBytes+1))
	return len(all) <= maxTextFileBytes && bytes.Contains(all, []byte(text)), err
}

// Relocate adapts the copy of an environment in dir to its location and to the task's working
// directory. No task may have access to dir yet. Relocate never writes outside dir, and never
// modifies an existing file, which may be a hard link into the content store.
func Relocate(dir, workdir string) error {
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
	replacer, written := strings.NewReplacer(r.Root, dir, r.Workdir, workdir), 0
	for _, name := range r.Files {
		data, mode, err := readLimited(root, name)
		if err != nil {
			return err
		}
		if written += len(data) + bytes.Count(data, []byte(r.Workdir))*max(len(dir), len(workdir)); written > maxRewrittenBytes {
			return errors.New("too many files of the environment contain its path")
		}
		if err := root.Remove(name); err != nil {
			return err
		}
		if err := errors.Join(root.WriteFile(name, []byte(replacer.Replace(string(data))), 0o600), root.Chmod(name, mode&0o555|0o444)); err != nil {
			return err
		}
	}
	for name, target := range r.Links {
		if err := root.Symlink(replacer.Replace(target), name); err != nil {
			return err
		}
	}
	return nil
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
