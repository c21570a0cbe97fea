package save

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"
	"time"

	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/atomicfile"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
)

// This file limits the output of an array's element in a shared working directory to the files that
// the element created or changed. It compares file attributes before and after the task, so the clocks
// of the node and the file server need not agree.

const (
	maxSharedOutputFiles = 2_000_000 // their fingerprints must fit in maxHistoryBytes
	maxSharedOutputDepth = 500
	// coarsestFileTime is the resolution of file times on file systems such as Lustre.
	coarsestFileTime = time.Second
)

// errOutputNotWritten indicates that a shared output has only the files that the run found there.
var errOutputNotWritten = errors.New("the run did not create or change any file there; " +
	"in a shared working directory, the output of an array's run contains only what that run wrote")

// A fingerprint identifies one version of the file at one path.
type fingerprint [8]byte

// RecordEarlierFiles notes the files that a starting task finds in its shared outputs. It must precede
// the restore of a checkpoint, whose files belong to the task.
func (res *Results) RecordEarlierFiles(ctx context.Context, a *pb.Assignment) error {
	workdir := a.GetRole().GetWorkdir()
	if a.GetArrayCount() == 0 || len(a.GetOutputs()) == 0 || workdir == "" || taskenv.RunsInContainer(a) {
		return nil
	}
	root, err := res.manager.Task(a).Open(workdir)
	if err != nil {
		return nil // starting the task will report the error
	}
	defer root.Close()
	for i, out := range a.Outputs {
		if err := res.recordOutput(ctx, a, root, path.Clean(out.GetPath()), res.earlierFilesPath(a, i)); err != nil {
			return fmt.Errorf("cannot record the existing files of output %s: %w", out.GetPath(), err)
		}
	}
	return nil
}

// earlierFilesPath returns the file with the fingerprints that the task's i-th output must omit.
func (res *Results) earlierFilesPath(a *pb.Assignment, i int) string {
	return filepath.Join(res.manager.Site().TaskDir(a.GetTask().GetId()), fmt.Sprintf("earlier-files-%d", i))
}

func (res *Results) recordOutput(ctx context.Context, a *pb.Assignment, root *taskfs.Dir, output, recordPath string) error {
	task := a.GetTask()
	scan := outputScan{root: root}
	if _, err := scan.visit(ctx, output, 0); err != nil {
		return err
	}
	history := readHistory(root, output).startTask(a, scan.files)
	if err := history.write(root, output, task.GetId()); err != nil {
		res.manager.Log().Warn("failed to record which runs wrote a shared output", "task", task.GetId(), "output", output, "error", err)
		if task.GetEpoch() > 1 { // any file could be from an earlier attempt, so the output keeps all
			return nil
		}
	}
	if err := atomicfile.Write(recordPath, history.filesOfOthers(), 0o600); err != nil {
		return err
	}
	if len(scan.files) > 0 && !scan.hasFineTimes { // a write within the same second would be invisible
		return ctxtime.Sleep(ctx, coarsestFileTime)
	}
	return nil
}

// findEarlierFiles returns the paths under root that the task's i-th output must omit.
func (res *Results) findEarlierFiles(ctx context.Context, a *pb.Assignment, i int, root *taskfs.Dir, output string) (map[string]bool, error) {
	list, err := os.ReadFile(res.earlierFilesPath(a, i))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	scan := outputScan{root: root, earlier: map[fingerprint]bool{}, unchanged: map[string]bool{historyDirName: true}}
	for _, file := range splitFingerprints(list) {
		scan.earlier[file] = true
	}
	if _, err := scan.visit(ctx, output, 0); err != nil {
		return nil, err
	}
	if scan.unchanged[output] {
		return nil, errOutputNotWritten
	}
	return scan.unchanged, nil
}

// outputScan walks an output, and compares its files with earlier ones.
type outputScan struct {
	root    *taskfs.Dir
	earlier map[fingerprint]bool

	files        []fingerprint
	unchanged    map[string]bool // earlier files, and earlier directories with only such contents
	hasFineTimes bool            // some file time has a fraction of a second
}

// visit scans a file or directory, and reports whether anything in it has changed. An unreadable path
// counts as changed, so that the store reports the error.
func (s *outputScan) visit(ctx context.Context, name string, depth int) (isChanged bool, err error) {
	if err := ctx.Err(); err != nil || name == historyDirName {
		return false, err
	}
	if len(s.files) >= maxSharedOutputFiles || depth > maxSharedOutputDepth {
		return false, fmt.Errorf("a shared output can have at most %d files and %d levels; to give each run its own directory, use --code upload",
			maxSharedOutputFiles, maxSharedOutputDepth)
	}
	file, isDir, err := s.describe(name, depth == 0)
	if err != nil {
		return true, nil
	}
	s.files = append(s.files, file)
	isChanged = !s.earlier[file]
	var children []string
	if isDir {
		children, _ = chunk.ReadDirNames(s.root, name, maxSharedOutputFiles) // the task cannot list it either
	}
	for _, child := range children {
		isChildChanged, err := s.visit(ctx, path.Join(name, child), depth+1)
		if err != nil {
			return false, err
		}
		isChanged = isChanged || isChildChanged
	}
	if !isChanged {
		s.unchanged[name] = true
	}
	return isChanged, nil
}

// describe returns the fingerprint of a path, and whether the store would descend into the path. The
// fingerprint of a symbolic link includes the target if the store would follow the link.
func (s *outputScan) describe(name string, isTop bool) (file fingerprint, isDir bool, err error) {
	// An NFS client refreshes its cached attributes when a file is opened.
	if f, err := s.root.OpenFile(name, os.O_RDONLY|syscall.O_NOFOLLOW, 0); err == nil {
		_ = f.Close() // nothing was written
	}
	info, err := s.root.Lstat(name)
	if err != nil {
		return file, false, err
	}
	text := s.appendAttributes([]byte(name), info)
	if info.Mode()&fs.ModeSymlink != 0 {
		if target, err := s.root.Stat(name); err == nil && (isTop || !target.IsDir()) {
			info = target
			text = s.appendAttributes(text, target)
		}
	}
	sum := sha256.Sum256(text)
	copy(file[:], sum[:])
	return file, info.IsDir(), nil
}

// appendAttributes includes the change time, because a program can preserve the modification time.
func (s *outputScan) appendAttributes(text []byte, info fs.FileInfo) []byte {
	changed := info.Sys().(*syscall.Stat_t).Ctim
	s.hasFineTimes = s.hasFineTimes || changed.Nsec != 0
	return fmt.Appendf(text, "\x00%d %d %d", info.Size(), info.ModTime().UnixNano(), changed.Nano())
}
