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
	"strings"
	"syscall"
	"time"

	"llmos/agent/exec"
	"llmos/agent/outputlease"
	"llmos/agent/recordfile"
	"llmos/agent/taskenv"
	"llmos/agent/taskfs"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport/chunk"
)

// This file compares an output in a shared directory before and after a task. An array's run
// stores only the files that it created or changed, and no run stores an output from which another
// run has removed files. The clocks of the node and the file server need not agree.

const (
	maxSharedOutputFiles = 2_000_000 // their fingerprints must fit in maxHistoryBytes
	maxSharedOutputDepth = 500
	// coarsestFileTime is the resolution of file times on file systems such as Lustre.
	coarsestFileTime = time.Second
)

// errOutputNotWritten indicates that a shared output has only the files that the run found there.
var errOutputNotWritten = errors.New("the run did not create or change any file there; " +
	"in a shared working directory, the output of an array's run contains only what that run wrote")

var errOutputTooLarge = fmt.Errorf("a shared output can have at most %d files and %d levels; to give each run its own directory, use --code upload",
	maxSharedOutputFiles, maxSharedOutputDepth)

// A pathHash identifies a file's path within an output. It is zero for a directory.
type pathHash [8]byte

// A fingerprint identifies one version of the file at one path. It begins with the pathHash.
type fingerprint [16]byte

func (f fingerprint) path() pathHash { return pathHash(f[:]) }

// earlierFiles is the state of an output when a task started. Both fields are concatenated
// fingerprints.
type earlierFiles struct {
	OfOthers []byte `json:"of_others"`
	Lost     []byte `json:"lost"` // see lostFiles
}

// hasSharedOutputs reports whether a task has outputs outside its private directory.
func (res *Results) hasSharedOutputs(a *pb.Assignment) bool {
	if len(a.GetOutputs()) == 0 {
		return false
	}
	site := res.manager.Site()
	return site.Workdir(a) != exec.HomeDir(site.TaskDir(a.GetTask().GetId()))
}

// RecordEarlierFiles notes the files that a starting task finds in its shared outputs. It must precede
// the restore of a checkpoint, whose files belong to the task.
func (res *Results) RecordEarlierFiles(ctx context.Context, a *pb.Assignment) error {
	if !res.hasSharedOutputs(a) {
		return nil
	}
	root, err := res.manager.Task(a).Open(res.manager.Site().Workdir(a))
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

// earlierFilesPath returns the file with the earlierFiles of the task's i-th output.
func (res *Results) earlierFilesPath(a *pb.Assignment, i int) string {
	return filepath.Join(res.manager.Site().TaskDir(a.GetTask().GetId()), fmt.Sprintf("earlier-files-%d", i))
}

func (res *Results) recordOutput(ctx context.Context, a *pb.Assignment, root *taskfs.Dir, output, recordPath string) error {
	task := a.GetTask()
	output = resolveOutput(root, output)
	scan := outputScan{root: root, top: output, histories: listHistories(root)}
	for dir := path.Dir(output); dir != path.Dir(dir); dir = path.Dir(dir) {
		scan.noteOverlap(dir)
	}
	if _, err := scan.visit(ctx, output, 0); errors.Is(err, errOutputTooLarge) && a.GetArrayCount() == 0 {
		return nil // the job stores all files
	} else if err != nil {
		return err
	}
	if err := closeHistories(ctx, a, root, scan.overlapping); err != nil {
		res.manager.Log().Warn("failed to update the history of an overlapping output", "task", task.GetId(), "output", output, "error", err)
	}
	history := readHistory(root, output).startTask(a, scan.files)
	history.Attempt = attemptID(a)
	if err := history.write(root, output); err != nil {
		res.manager.Log().Warn("failed to record which runs wrote a shared output", "task", task.GetId(), "output", output, "error", err)
		if task.GetEpoch() > 1 { // any file could be from an earlier attempt, so the output keeps all
			return nil
		}
	}
	record := earlierFiles{OfOthers: history.filesOfOthers(), Lost: history.lostFilesOfWriter()}
	if err := recordfile.WriteJSON(recordPath, record); err != nil {
		return err
	}
	if len(scan.files) > 0 && !scan.hasFineTimes { // a write within the same second would be invisible
		return ctxtime.Sleep(ctx, coarsestFileTime)
	}
	return nil
}

// closeHistories ends the turn of the last writer of each output, which is above or below an output
// of the starting task. Otherwise that writer would get the task's files.
func closeHistories(ctx context.Context, a *pb.Assignment, root *taskfs.Dir, outputs []string) error {
	job, _ := writerID(a)
	for _, output := range outputs {
		history := readHistory(root, output)
		if history.Writer == "" || history.Writer == job {
			continue
		}
		scan := outputScan{root: root, top: output}
		if _, err := scan.visit(ctx, output, 0); err != nil {
			return err
		}
		history = history.startTask(nil, scan.files)
		history.Writer = ""
		if err := history.write(root, output); err != nil {
			return err
		}
	}
	return nil
}

// resolveOutput returns the path of an output under root without symbolic links, if possible.
func resolveOutput(root *taskfs.Dir, output string) string {
	top, _, _ := root.Resolve(".")
	real, _, _ := root.Resolve(output) // the output need not exist
	if resolved, err := taskenv.RelPathWithin(top, real); err == nil {
		return resolved
	}
	return output
}

// selectOmittedFiles returns the paths under root that the task's i-th output must omit.
func (res *Results) selectOmittedFiles(ctx context.Context, a *pb.Assignment, i int, root *taskfs.Dir, output string) (map[string]bool, error) {
	omitted, err := res.findEarlierFiles(ctx, a, i, root, output)
	if err != nil {
		return nil, err
	}
	access, err := res.manager.Site().FileAccess(a, "")
	if err != nil {
		return nil, err
	}
	stateDirs, err := outputlease.FindStateDirs(ctx, access, path.Join(root.Name(), output))
	for _, name := range stateDirs {
		omitted[path.Join(output, name)] = true
	}
	return omitted, err
}

// findEarlierFiles returns the paths that an array's run found in output i and did not change.
// For every job, it returns an error if the output lacks a file of an earlier attempt.
func (res *Results) findEarlierFiles(ctx context.Context, a *pb.Assignment, i int, root *taskfs.Dir, output string) (map[string]bool, error) {
	none := map[string]bool{}
	var earlier earlierFiles
	if found, err := recordfile.ReadOptionalJSON(res.earlierFilesPath(a, i), &earlier); !found {
		return none, err
	}
	storesAll := a.GetArrayCount() == 0
	if storesAll && len(earlier.Lost) == 0 {
		return none, nil
	}
	scan := outputScan{root: root, top: output, earlier: map[fingerprint]bool{}, unchanged: map[string]bool{}}
	for _, file := range splitFingerprints(earlier.OfOthers) {
		scan.earlier[file] = true
	}
	if _, err := scan.visit(ctx, output, 0); err != nil {
		return nil, err
	}
	if err := scan.checkRewritten(pathsOf(splitFingerprints(earlier.Lost))); err != nil {
		return nil, err
	}
	switch {
	case storesAll:
		return none, nil
	case scan.unchanged[output]:
		return nil, errOutputNotWritten
	}
	return scan.unchanged, nil
}

// checkRewritten returns an error unless the task has written all lost files again, or has cleared
// the output and started over.
func (s *outputScan) checkRewritten(lost map[pathHash]bool) error {
	const rest = ", which an earlier attempt of this run wrote; to give each run its own directory, use --code upload"
	overwritten := ""
	for name := range s.unchanged {
		if lost[s.hashPath(name)] && (overwritten == "" || name < overwritten) {
			overwritten = name
		}
	}
	if overwritten != "" {
		return fmt.Errorf("another run has overwritten %q%s", overwritten, rest)
	}
	present := pathsOf(s.files)
	deleted := 0
	for file := range lost {
		if !present[file] {
			deleted++
		}
	}
	if deleted > 0 && !s.hasStartedOver(present) {
		return fmt.Errorf("another run has deleted %d of the files%s", deleted, rest)
	}
	return nil
}

// hasStartedOver reports whether the task has deleted files of other runs, and has kept none.
func (s *outputScan) hasStartedOver(present map[pathHash]bool) bool {
	for file := range s.earlier {
		if file.path() != (pathHash{}) && !present[file.path()] {
			return len(s.unchanged) == 0
		}
	}
	return false
}

// outputScan walks an output, and compares its files with earlier ones.
type outputScan struct {
	root      *taskfs.Dir
	top       string // the path of the output
	earlier   map[fingerprint]bool
	histories map[string]bool // see listHistories

	overlapping  []string // the other outputs that have a history
	files        []fingerprint
	unchanged    map[string]bool // earlier files, and earlier directories with only such contents
	hasFineTimes bool            // some file time has a fraction of a second
}

// visit scans a file or directory, and reports whether anything in it has changed. An unreadable path
// counts as changed, so that the store reports the error.
func (s *outputScan) visit(ctx context.Context, name string, depth int) (isChanged bool, err error) {
	if err := ctx.Err(); err != nil || path.Base(name) == taskfs.OutputStateDirName {
		return false, err
	}
	if len(s.files) >= maxSharedOutputFiles || depth > maxSharedOutputDepth {
		return false, errOutputTooLarge
	}
	file, isDir, err := s.describe(name, depth == 0)
	if err != nil {
		return true, nil
	}
	s.files = append(s.files, file)
	s.noteOverlap(name)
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

func (s *outputScan) noteOverlap(name string) {
	if len(s.histories) > 0 && name != s.top && s.histories[historyPath(name)] {
		s.overlapping = append(s.overlapping, name)
	}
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
	hash := s.hashPath(name)
	text := s.appendAttributes(hash[:], info)
	if info.Mode()&fs.ModeSymlink != 0 {
		if target, err := s.root.Stat(name); err == nil && (isTop || !target.IsDir()) {
			if isTop { // the same fingerprint as for the resolved path
				text = hash[:]
			}
			info = target
			text = s.appendAttributes(text, target)
		}
	}
	sum := sha256.Sum256(text)
	copy(file[len(hash):], sum[:])
	if !info.IsDir() {
		copy(file[:], hash[:])
	}
	return file, info.IsDir(), nil
}

// hashPath returns the same result for every path that leads to the output.
func (s *outputScan) hashPath(name string) pathHash {
	sum := sha256.Sum256([]byte(strings.TrimPrefix(name+"/", s.top+"/")))
	return pathHash(sum[:])
}

// appendAttributes includes the change time, because a program can preserve the modification time.
func (s *outputScan) appendAttributes(text []byte, info fs.FileInfo) []byte {
	changed := info.Sys().(*syscall.Stat_t).Ctim
	s.hasFineTimes = s.hasFineTimes || changed.Nsec != 0
	return fmt.Appendf(text, "\x00%d %d %d", info.Size(), info.ModTime().UnixNano(), changed.Nano())
}
