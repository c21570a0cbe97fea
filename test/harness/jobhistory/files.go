package jobhistory

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
)

// Op is one file operation in a working directory. It creates missing parent directories.
type Op struct {
	Kind  string
	Path  string
	To    string      // for Rename
	Label string      // for Write; see Content
	Mode  fs.FileMode // for Chmod
}

// The kinds of operations.
const (
	Write  = "write"
	Rename = "rename"
	Remove = "remove" // deletes a directory with its content
	Chmod  = "chmod"  // changes every regular file below a path
)

// Content returns the data of a file with a label. A .dat file is training state of about dataBytes.
func Content(name, label string, dataBytes int) []byte {
	if !strings.Contains(name, ".dat") {
		return fmt.Appendf(nil, "%q\n", label)
	}
	line := fmt.Appendf(nil, "\x00%-62q\n", label)
	return bytes.Repeat(line, max(dataBytes/len(line), 1))
}

// LabelOf reverses Content. It returns a description for data that Content did not produce.
func LabelOf(data []byte) string {
	line, _, _ := bytes.Cut(data, []byte("\n"))
	var label string
	_, err := fmt.Sscanf(strings.TrimPrefix(string(line), "\x00"), "%q", &label)
	if err != nil || !bytes.Equal(data, bytes.Repeat(append(line[:len(line):len(line)], '\n'), len(data)/(len(line)+1))) {
		return fmt.Sprintf("%d damaged bytes", len(data))
	}
	return label
}

// Apply performs the operation in dir.
func (op Op) Apply(dir string, dataBytes int) error {
	full := filepath.Join(dir, op.Path)
	switch op.Kind {
	case Write:
		if err := os.MkdirAll(filepath.Dir(full), 0o755); err != nil {
			return err
		}
		return os.WriteFile(full, Content(op.Path, op.Label, dataBytes), 0o644)
	case Rename:
		to := filepath.Join(dir, op.To)
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
			return err
		}
		return os.Rename(full, to)
	case Remove:
		return os.RemoveAll(full)
	case Chmod:
		return filepath.WalkDir(full, func(name string, entry fs.DirEntry, err error) error {
			if err != nil || !entry.Type().IsRegular() {
				return err
			}
			return os.Chmod(name, op.Mode)
		})
	}
	return fmt.Errorf("unknown operation %q", op.Kind)
}

// File describes a regular file. The zero value stands for a missing file.
type File struct {
	Label string
	Mode  fs.FileMode
}

func (f File) String() string {
	if f == (File{}) {
		return "missing"
	}
	return fmt.Sprintf("%q with mode %o", f.Label, f.Mode)
}

// Files has the regular files of a working directory or a download, by slash-separated path.
type Files map[string]File

// View is what a rank finds in its working directory.
type View struct {
	Files Files
	// The change time of each entry of the checkpoint directory, in Unix nanoseconds.
	ChangeTimes map[string]int64
	Resume      string // the base name of LLMOS_RESUME, or ""
}

// ReadView reads the working directory dir, except for hidden top-level entries. It follows the link of a
// checkpoint directory in memory. The caller sets Resume.
func ReadView(dir string) (View, error) {
	view := View{Files: Files{}, ChangeTimes: map[string]int64{}}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return view, err
	}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), ".") {
			continue
		}
		if err := view.add(dir, entry.Name()); err != nil {
			return view, err
		}
	}
	return view, nil
}

func (v View) add(dir, name string) error {
	full := filepath.Join(dir, name)
	info, err := os.Stat(full)
	if errors.Is(err, fs.ErrNotExist) { // llmos has freed an older save in memory
		return nil
	}
	if err != nil {
		return err
	}
	if path.Dir(name) == CheckpointDir {
		v.ChangeTimes[name] = info.Sys().(*syscall.Stat_t).Ctim.Nano()
	}
	if !info.IsDir() {
		data, err := os.ReadFile(full)
		if err == nil {
			v.Files[name] = File{LabelOf(data), info.Mode().Perm()}
		}
		return ignoreMissing(err)
	}
	entries, err := os.ReadDir(full)
	for i := 0; i < len(entries) && err == nil; i++ {
		err = v.add(dir, path.Join(name, entries[i].Name()))
	}
	return ignoreMissing(err)
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
