package volume

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/agent/recordfile"
	"llmos/agent/taskenv"
	"llmos/proto/taskconventions"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/removeall"
)

// This file reads and writes the files of a volume's directory.

const (
	recordFile = "record.json"
	stampsFile = "stamps.json"
	// A task's installation and a version of its volume can be in progress at the same time.
	scratchDir = "scratch"
	captureDir = "capture"

	// A directory whose name has this suffix is being filled or deleted.
	tempSuffix = ".tmp"
)

// directory is a node's copy of a volume. The volume's ID names the directory that tasks get. A directory
// that was set aside also has its lease in its name.
type directory struct {
	path   string
	record *Record
}

func (d *directory) root() string { return taskenv.VolumeRoot(d.path) }

func (d *directory) isSetAside() bool { return !taskconventions.IsVolumeID(filepath.Base(d.path)) }

// readDirectory returns nil if path does not exist.
func readDirectory(path string) (*directory, error) {
	if _, err := os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	d := &directory{path: path, record: &Record{}}
	if err := recordfile.ReadJSON(filepath.Join(path, recordFile), d.record); err != nil {
		return nil, fmt.Errorf("cannot read the record of the volume's directory %s: %w", path, err)
	}
	return d, nil
}

// update writes a changed copy of the record to the disk.
func (d *directory) update(change func(*Record)) error {
	next := *d.record
	change(&next)
	if err := recordfile.WriteJSON(filepath.Join(d.path, recordFile), &next); err != nil {
		return err
	}
	d.record = &next
	return nil
}

// newScratchDir returns an empty directory on the volume's file system. The caller removes it.
func (d *directory) newScratchDir(name string) (string, error) {
	path := filepath.Join(d.path, name)
	if err := removeall.Writable(path); err != nil {
		return "", err
	}
	return path, os.Mkdir(path, 0o700)
}

// sync writes all files to the disk. A crash must not damage files that a record vouches for.
func (d *directory) sync() error {
	f, err := os.Open(d.path)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Syncfs(int(f.Fd()))
}

func (d *directory) isSynced() bool { return exec.IsVolumeSynced(d.root(), d.record.TaskID) }

// noteCrash marks the files as unclean if the host has crashed since a task got them. It also discards the
// stamps, because the disk can have a file's new data with its old change time.
func (d *directory) noteCrash() error {
	if !d.record.HasCrashed(procfs.BootID(), d.isSynced()) {
		return nil
	}
	if err := os.RemoveAll(filepath.Join(d.path, stampsFile)); err != nil {
		return err
	}
	return d.update(func(r *Record) {
		r.IsUnclean = true
		r.BootID = procfs.BootID()
	})
}

// setAside frees the directory's name for another lease.
func (d *directory) setAside() error {
	return os.Rename(d.path, fmt.Sprintf("%s.%d", d.path, d.record.Lease))
}

// remove deletes the directory. The rename keeps a crash from leaving a record with some of its files.
func (d *directory) remove() error {
	trash := d.path + tempSuffix
	if err := removeall.Writable(trash); err != nil {
		return err
	}
	if err := os.Rename(d.path, trash); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(filepath.Dir(trash)); err != nil {
		return err
	}
	return removeall.Writable(trash)
}

// listDirectories returns the paths of the directories in parent, by the ID of their volume.
func listDirectories(parent string) (map[string][]string, error) {
	entries, err := os.ReadDir(parent)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	paths := map[string][]string{}
	for _, e := range entries {
		if id, _, _ := strings.Cut(e.Name(), "."); taskconventions.IsVolumeID(id) {
			paths[id] = append(paths[id], filepath.Join(parent, e.Name()))
		}
	}
	return paths, nil
}
