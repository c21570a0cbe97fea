package content

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/exec/diskusage"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file lets the tasks of a node share an input. See "Inputs" in DESIGN.md.

const (
	// minSharedInputBytes is the size below which a task that could write to the store's files gets its own copy.
	minSharedInputBytes = 16 << 20
	inputLayersDirName  = "input-layers" // subdirectory of the task directory for the overlay on the inputs
)

// sharedFileTime is the modification time of the shared copies of read-only files. Another time shows that
// a task has changed a copy. The ZIP format cannot store an earlier year.
var sharedFileTime = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// inputStaging describes where and how a task gets an input.
type inputStaging struct {
	series   string // set for weights; see chunk.Store.BeginUpdate
	isUpdate bool   // the caller syncs the content later
	dir      string
	uid, gid int
	copy     *inputCopy    // set if dir is the node's copy
	scope    string        // the tasks that share a copy, if a copy is needed; empty for a private copy
	recycled string        // the directory with recycled code files, or ""
	part     *dirtree.Tree // the entries that a part of an array's output adds to the existing directory
	partMu   *sync.Mutex   // the parts share directories
	image    *dirtree.Tree // set for a container image; receives the extracted entries
}

// ownerScope returns the scope of the copies that the jobs of one owner in one queue share.
func ownerScope(a *pb.Assignment) string { return "owner " + a.GetQueue() + " " + a.GetOwner() }

// isDataInput reports whether only the task uses the files of an input. The agent works in the other inputs.
func isDataInput(in *pb.AssignedInput) bool {
	return in.GetUse() == pb.InputUse_INPUT_USE_UNSPECIFIED && in.GetPath() != taskconventions.WorkspaceInput && !isWheelsInput(in)
}

// inputCopy collects the record of a copy during its extraction.
type inputCopy struct {
	mu sync.Mutex
	copyRecord
}

// addSource records staged content, and the files of its manifest that the copy links.
func (c *inputCopy) addSource(d checkpoint.Digest, links *sync.Map) {
	c.mu.Lock()
	defer c.mu.Unlock()
	source := &copySource{Digest: d, Inodes: map[int]uint64{}}
	for file, info := range links.Range {
		stat := info.(fs.FileInfo).Sys().(*syscall.Stat_t)
		source.Inodes[file.(int)] = stat.Ino
		c.LinkedBytes += stat.Blocks * 512
	}
	c.Sources = append(c.Sources, source)
}

// inputCopyName returns a name that is equal for the inputs that may share a copy.
func inputCopyName(a *pb.Assignment, in *pb.AssignedInput, s inputStaging) string {
	digest := in.GetContent().GetCheckpoint().GetManifestSha256()
	text := fmt.Appendf(nil, "%q %x %d/%d %d %d.%d", in.GetPath(), digest, in.GetPart(), in.GetParts(), in.GetLayout(), s.uid, s.gid)
	for _, part := range findArrayOutput(a, in).GetParts() {
		text = fmt.Appendf(text, " %d %x", part.Index, part.ManifestSha256)
	}
	if os.Geteuid() != 0 { // a task without a container could write to the copy
		text = append(text, ownerScope(a)...)
	}
	return fmt.Sprintf("input-%x", sha256.Sum256(text))
}

// acquireInputCopy returns the root of the node's verified copy of an input, and extracts the input if there is none.
// user is as for extractedCopies.acquire.
func (mgr *Manager) acquireInputCopy(
	ctx context.Context, a *pb.Assignment, in *pb.AssignedInput, s inputStaging, user string,
) (string, error) {
	requestedAt := time.Now()
	isNew := false
	extract := func(root string) (copyRecord, error) {
		isNew = true
		into := inputStaging{dir: root, uid: s.uid, gid: s.gid, copy: &inputCopy{}}
		if err := mgr.stageInput(ctx, a, in, into); err != nil {
			return copyRecord{}, err
		}
		all, _ := diskusage.AllocatedBytes([]string{root}, nil) // a very deep directory has no exact size
		into.copy.Bytes = max(all-into.copy.LinkedBytes, 0)
		return into.copy.copyRecord, nil
	}
	name := inputCopyName(a, in, s)
	// Running tasks can still use an outdated copy, so its successor needs another name.
	for generation := 0; ctx.Err() == nil; generation++ {
		root, err := mgr.copies.acquire(ctx, fmt.Sprint(name, ".", generation), user, extract)
		if err != nil || isNew || mgr.verifyCopy(ctx, filepath.Dir(root), requestedAt) {
			return root, err
		}
		if err := os.Remove(copyUserLink(filepath.Dir(root), user)); err != nil {
			return "", err
		}
	}
	return "", ctx.Err()
}

// verifyCopy reports whether the links of the copy in dir still lead to intact files of the store.
func (mgr *Manager) verifyCopy(ctx context.Context, dir string, requestedAt time.Time) bool {
	record := readCopyRecord(dir)
	for _, source := range record.Sources {
		files := slices.AppendSeq(chunk.FileSet{}, maps.Keys(source.Inodes))
		slices.Sort(files)
		o := chunk.StageOptions{Files: files, RequestedAt: requestedAt}
		err := mgr.Store.Store.Stage(ctx, source.Digest, o, func(_ *chunk.Content, stager *chunk.Stager) error {
			for _, file := range files {
				info, err := stager.Verify(ctx, file)
				if err != nil {
					return err
				}
				if info.Sys().(*syscall.Stat_t).Ino != source.Inodes[file] {
					return errors.New("the store has replaced a file")
				}
			}
			return nil
		})
		if errors.Is(err, checkpoint.ErrCorrupt) {
			mgr.ReportCorrupt(source.Digest, err.Error())
		}
		if err != nil {
			return false
		}
	}
	return record.BootID != ""
}

// addInputCopy makes the task of spec mount the copy at root as the input at the given path of dir.
func addInputCopy(spec *exec.Spec, dir, name, root string) error {
	spec.Inputs.Copies[name] = root
	at := filepath.Join(dir, name)
	if spec.UsesContainerRuntime() {
		return os.MkdirAll(at, 0o755)
	}
	if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
		return err
	}
	// The node's other processes find the input through this link. The task's overlay hides the link.
	return os.Symlink(filepath.Join(root, name), at)
}

// ShareReadOnlyFiles returns a chunk.StageOptions.Share for files that tasks must not change. The
// result is nil for small content.
func ShareReadOnlyFiles(m *chunk.Manifest, scope string, uid, gid int) func(file int) chunk.SharedCopy {
	if m.TotalSize() < minSharedInputBytes {
		return nil
	}
	return func(file int) chunk.SharedCopy {
		e := m.Entries[file]
		return chunk.SharedCopy{Scope: scope, Name: e.Path, Size: e.Size, Mode: e.Mode &^ 0o222, UID: uid, GID: gid, Modified: sharedFileTime}
	}
}
