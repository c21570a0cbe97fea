package codecopy

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unicode/utf8"

	"llmos/agent/ondemand"
	"llmos/agent/recordfile"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/dirtree"
)

// indexFile is the file in a task directory that lists the installed files. The task cannot write it.
const indexFile = "code.index"

// index describes the working directory as the task first saw it.
type index struct {
	Files map[string]fileState // by slash-separated path; includes directories and links
	// The directory with the checkpoints that llmos stores by itself, or "".
	CheckpointDir string
	Identities    map[string]fileIdentity // by path; missing if an earlier release wrote the index
	ChangedNS     map[string]int64        // change times by path; missing if the files cannot be recycled
	KeepHidden    bool                    // a missing output may be in a hidden directory
	Stored        []string                // further paths that llmos stores by itself, sorted
	Interactive   bool                    // the task is a shell or notebook, and its earlier files are restored
	Scratch       bool                    // the files are large, and the node may delete them as soon as it needs the space
	DropsSaves    bool                    // Stored includes the saves that a usable step has
}

type fileState struct{ Size, ModifiedNS int64 }

func stateOf(info fs.FileInfo) fileState { return fileState{info.Size(), info.ModTime().UnixNano()} }

// fileIdentity reveals the changes that keep a file's size and time, such as a chmod or a rename.
type fileIdentity struct {
	Mode  uint32 // includes the file type
	Inode uint64
}

func identityOf(info fs.FileInfo) fileIdentity {
	stat := info.Sys().(*syscall.Stat_t)
	return fileIdentity{uint32(stat.Mode), stat.Ino}
}

// indexDir lists a directory that no task has used yet, and also returns the newest change time.
func indexDir(dir string) (x index, newestChangeNS int64, err error) {
	x = index{Files: map[string]fileState{}, Identities: map[string]fileIdentity{}, ChangedNS: map[string]int64{}}
	l, err := dirtree.Walk(context.Background(), dirtree.Local(dir), ".", "", dirtree.WalkOptions{})
	if err != nil {
		return x, 0, err
	}
	for _, e := range l.Entries {
		x.Files[e.Path] = fileState{e.Stat.Size, e.Stat.ModifiedNS}
		x.Identities[e.Path] = fileIdentity{e.Stat.Mode, e.Stat.Inode}
		x.ChangedNS[e.Path] = e.Stat.ChangedNS
		newestChangeNS = max(newestChangeNS, e.Stat.ChangedNS)
	}
	return x, newestChangeNS, nil
}

// isUnchanged reports whether a path is still as it was installed.
func (x *index) isUnchanged(name string, state fileState, identity fileIdentity) bool {
	installed, wasInstalled := x.Files[name]
	original, known := x.Identities[name]
	return wasInstalled && installed == state && (!known || original == identity)
}

func (x *index) isUnchangedEntry(e *dirtree.ListedEntry) bool {
	state := fileState{e.Stat.Size, e.Stat.ModifiedNS}
	return x.isUnchanged(e.Path, state, fileIdentity{e.Stat.Mode, e.Stat.Inode})
}

// isNoResult reports whether a path is a cache, or is stored in another way.
func (x *index) isNoResult(name string) bool {
	if path.Base(name) == "__pycache__" || name == taskconventions.WrittenPackagesDir {
		return true
	}
	if _, wasInstalled := x.Files[name]; wasInstalled {
		return false
	}
	// The working directory is also HOME, so programs create hidden directories for their caches there.
	isHidden := strings.HasPrefix(name, ".") && !strings.Contains(name, "/")
	return isHidden && !x.Interactive && !x.KeepHidden || name == ".cache" || name == x.CheckpointDir || containsSorted(x.Stored, name)
}

func sortedCopy(names []string) []string { return slices.Sorted(slices.Values(names)) }

func containsSorted(names []string, name string) bool {
	_, found := slices.BinarySearch(names, name)
	return found
}

func readIndex(taskDir string) (x index, err error) {
	err = recordfile.ReadGob(filepath.Join(taskDir, indexFile), &x)
	return x, err
}

func writeIndex(taskDir string, x index) error {
	return recordfile.WriteGob(filepath.Join(taskDir, indexFile), x)
}

// MarkInteractive records that the working directory of a shell or notebook is complete. Hidden
// files and deletions then count as changes too.
func MarkInteractive(taskDir string) error {
	return updateIndex(taskDir, func(x *index) { x.Interactive = true })
}

// KeepHiddenFiles makes the hidden files of a task count as results.
func KeepHiddenFiles(taskDir string) error {
	return updateIndex(taskDir, func(x *index) { x.KeepHidden = true })
}

// StoredPaths lists the paths in an ended task's working directory that the cluster has in another form.
type StoredPaths struct {
	Restored []string // the restored files that the task has not changed
	Saves    []string // the files that a usable step includes, or whose retention has ended
	Outputs  []string
}

// MarkStored makes KeepWrittenFiles keep all other results of an ended task. A copy of uploaded code
// also keeps its outputs, and the saves in checkpoint.path.
// Scratch files get no minimum retention. MarkStored reports whether the saves will be deleted.
func MarkStored(taskDir string, stored StoredPaths, scratch bool) (dropsSaves bool, err error) {
	x, err := readIndex(taskDir)
	isPrivate := errors.Is(err, fs.ErrNotExist)
	switch {
	case isPrivate && slices.Contains(stored.Outputs, "."):
		return false, nil
	case isPrivate:
		x = index{Stored: stored.Outputs, Scratch: scratch, DropsSaves: true}
	case err != nil:
		return false, err
	case !x.DropsSaves && len(stored.Restored) == 0:
		return false, nil
	}
	x.Stored = slices.Concat(x.Stored, stored.Restored)
	if x.DropsSaves {
		x.Stored = append(x.Stored, stored.Saves...)
	}
	slices.Sort(x.Stored)
	return x.DropsSaves, writeIndex(taskDir, x)
}

// NarrowCheckpointDir makes the files in the default checkpoint directory of an ended task count as
// results.
func NarrowCheckpointDir(taskDir string) error {
	x, err := readIndex(taskDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil || x.CheckpointDir == "" {
		return err
	}
	x.CheckpointDir = ""
	x.DropsSaves = true
	return writeIndex(taskDir, x)
}

func updateIndex(taskDir string, change func(*index)) error {
	x, err := readIndex(taskDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	change(&x)
	return writeIndex(taskDir, x)
}

// InstalledFiles lists the uploaded code of the task in taskDir as the task first saw it.
func InstalledFiles(taskDir string) ([]*pb.InstalledFile, error) {
	x, err := readIndex(taskDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var files []*pb.InstalledFile
	for name, state := range x.Files {
		identity := x.Identities[name]
		if name != "." && utf8.ValidString(name) {
			files = append(files, &pb.InstalledFile{Path: name, SizeBytes: state.Size, ModifiedNs: state.ModifiedNS, Mode: identity.Mode, Inode: identity.Inode})
		}
	}
	return files, nil
}

// IsInteractive reports whether MarkInteractive was called.
func IsInteractive(taskDir string) bool {
	x, err := readIndex(taskDir)
	return err == nil && x.Interactive
}

// IsTracked reports whether KeepWrittenFiles will keep the files of a task.
func IsTracked(taskDir string) bool {
	_, err := os.Stat(filepath.Join(taskDir, indexFile))
	return err == nil
}

// ResultFilter returns a function that reports whether Scan, with the given excluded paths, enters a path.
func ResultFilter(taskDir string, excluded []string) func(name string) bool {
	x, _ := readIndex(taskDir) // a private directory has no index
	excluded = sortedCopy(excluded)
	return func(name string) bool {
		for ; name != "."; name = path.Dir(name) {
			if containsSorted(excluded, name) || x.isNoResult(name) {
				return false
			}
		}
		return !containsSorted(excluded, ".")
	}
}

// IsHomeEmpty reports whether the working directory of a task is known to be empty or missing.
func IsHomeEmpty(taskDir string) bool {
	dir, err := ondemand.HomeDir(taskDir)
	if err != nil {
		return false
	}
	home, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY|syscall.O_NOFOLLOW, 0)
	if err != nil {
		return true
	}
	defer home.Close()
	names, _ := home.Readdirnames(1)
	return len(names) == 0
}
