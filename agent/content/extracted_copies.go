package content

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/exec/procfs"
	"llmos/agent/recordfile"
	"llmos/proto/util/keylock"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
)

// This file keeps one extracted copy of each environment and input on a node. Tasks get a copy only through a mount that
// protects it. See "Inputs" in DESIGN.md.

// Entries of a copy's directory.
const (
	copyRootName   = "root"      // the files; exists once they are complete
	copyRecordName = "copy.json" // the copyRecord
	copyUsersName  = "users"     // a link to the layers directory of each task that uses the copy
)

// idleCopiesDivisor limits the unused copies to 1/idleCopiesDivisor of the disk. All unused copies are
// deleted while less than that is free.
const idleCopiesDivisor = 10

// copyRecord describes a copy.
type copyRecord struct {
	Sources     []*copySource `json:"sources"`
	Bytes       int64         `json:"bytes"` // without the links to the store's files
	LinkedBytes int64         `json:"linked_bytes"`
	BootID      string        `json:"boot_id"` // a copy is not synced, so it is valid only until the host restarts
}

// copySource is content from which a copy has files.
type copySource struct {
	Digest checkpoint.Digest `json:"digest"`
	Inodes map[int]uint64    `json:"inodes"` // of the files of the manifest that the copy links
}

// extractedCopies is safe for concurrent use.
type extractedCopies struct {
	dir        string
	canOverlay func() bool // reports whether tasks can mount the copies
	mu         sync.Mutex
	creating   keylock.Locks // by name
	idleBytes  int64         // as of the last call to evict
	// ownRecycledPrefix starts the names of this process's recycled code. A crash can damage the
	// recycled code of other processes.
	ownRecycledPrefix string
}

func newExtractedCopies(dir string) *extractedCopies {
	c := &extractedCopies{dir: dir}
	c.ownRecycledPrefix = recycledPrefix + rand.Text() + "-"
	c.canOverlay = sync.OnceValue(c.probeOverlay)
	return c
}

// probeOverlay reports whether the file system supports overlays. NFS and another overlay do not.
func (c *extractedCopies) probeOverlay() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	dir := filepath.Join(c.dir, "probe")
	m := exec.EnvironmentMount{Base: filepath.Join(dir, "base"), Dir: filepath.Join(dir, "upper"), Work: filepath.Join(dir, "work")}
	defer os.RemoveAll(dir)
	if err := os.RemoveAll(dir); err != nil {
		return false
	}
	for _, layer := range []string{m.Base, m.Dir, m.Work} {
		if err := os.MkdirAll(layer, 0o700); err != nil {
			return false
		}
	}
	return m.CanMount()
}

// acquire returns the root of the copy with the given name. The copy stays until the directory user is
// deleted. If the copy does not exist, acquire calls create with the path at which to create the root.
func (c *extractedCopies) acquire(
	ctx context.Context, name, user string, create func(root string) (copyRecord, error),
) (root string, err error) {
	dir := filepath.Join(c.dir, name+"-"+procfs.BootID())
	root = filepath.Join(dir, copyRootName)
	unlock, err := c.creating.Lock(ctx, name)
	if err != nil {
		return "", err
	}
	defer unlock()
	c.mu.Lock()
	err = addCopyUser(dir, user)
	c.mu.Unlock()
	if _, missing := os.Lstat(root); err != nil || missing == nil {
		return root, err
	}
	return root, createCopy(dir, create)
}

// addCopyUser also updates the modification time of the users directory, which is the time of the last use.
func addCopyUser(dir, user string) error {
	if err := os.MkdirAll(filepath.Join(dir, copyUsersName), 0o700); err != nil {
		return err
	}
	if err := os.Symlink(user, copyUserLink(dir, user)); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

func copyUserLink(dir, user string) string {
	return filepath.Join(dir, copyUsersName, filepath.Base(filepath.Dir(user)))
}

func createCopy(dir string, create func(root string) (copyRecord, error)) error {
	partial := filepath.Join(dir, "partial")
	defer func() { _ = removeall.Writable(partial) }()
	if err := removeall.Writable(partial); err != nil {
		return err
	}
	if err := os.Mkdir(partial, 0o700); err != nil {
		return err
	}
	record, err := create(filepath.Join(partial, copyRootName))
	if err != nil {
		return err
	}
	if err := writeCopyRecord(dir, record); err != nil {
		return err
	}
	return os.Rename(filepath.Join(partial, copyRootName), filepath.Join(dir, copyRootName))
}

// readCopyRecord returns a record without a boot ID if dir has no valid record.
func readCopyRecord(dir string) (record copyRecord) {
	_ = recordfile.ReadJSON(filepath.Join(dir, copyRecordName), &record)
	return record
}

func writeCopyRecord(dir string, record copyRecord) error {
	record.BootID = procfs.BootID()
	data, err := json.Marshal(record)
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, copyRecordName), data, 0o600)
}

// isUsable reports whether the copy in dir is complete, and is not the recycled code of an earlier
// process.
func (c *extractedCopies) isUsable(dir string) bool {
	name := filepath.Base(dir)
	if strings.HasPrefix(name, recycledPrefix) && !strings.HasPrefix(name, c.ownRecycledPrefix) {
		return false
	}
	_, err := os.Lstat(filepath.Join(dir, copyRootName))
	return err == nil
}

// idleBudget returns how many bytes the unused copies may occupy now.
func (c *extractedCopies) idleBudget() int64 {
	var st unix.Statfs_t
	if unix.Statfs(c.dir, &st) != nil || st.Bavail < st.Blocks/idleCopiesDivisor {
		return 0
	}
	return int64(st.Blocks/idleCopiesDivisor) * st.Bsize
}

// evict deletes unused copies, least recently used first, until the rest fits into budget. It also
// deletes those with a source that fails keep. It reports whether it has deleted anything.
func (c *extractedCopies) evict(budget int64, keep func(checkpoint.Digest) bool) bool {
	type idleCopy struct {
		dir  string
		used time.Time
		copyRecord
	}
	c.mu.Lock()
	var idle []idleCopy
	entries, _ := os.ReadDir(c.dir) // the directory exists only after the first use
	for _, e := range entries {
		found := idleCopy{dir: filepath.Join(c.dir, e.Name())}
		if hasCopyUsers(found.dir) {
			continue
		}
		if info, err := os.Stat(filepath.Join(found.dir, copyUsersName)); err == nil {
			found.used = info.ModTime()
		}
		found.copyRecord = readCopyRecord(found.dir)
		idle = append(idle, found)
	}
	slices.SortFunc(idle, func(a, b idleCopy) int { return b.used.Compare(a.used) })
	var trash []string
	isGone := func(s *copySource) bool { return !keep(s.Digest) }
	c.idleBytes = 0
	for _, found := range idle {
		isValid := found.BootID == procfs.BootID() && c.isUsable(found.dir)
		size := found.Bytes + found.LinkedBytes // the store cannot free the space of a linked file
		if isValid && size <= budget && !slices.ContainsFunc(found.Sources, isGone) {
			budget -= size
			c.idleBytes += found.Bytes
			continue
		}
		// Without its record, a directory that is not deleted completely is deleted by the next call.
		_ = os.Remove(filepath.Join(found.dir, copyRecordName))
		if to := filepath.Join(c.dir, "deleted-"+rand.Text()); os.Rename(found.dir, to) == nil {
			trash = append(trash, to)
		}
	}
	c.mu.Unlock()
	hasDeleted := false
	for _, dir := range trash {
		if removeall.Writable(dir) == nil {
			hasDeleted = true
		}
	}
	return hasDeleted
}

// hasCopyUsers reports whether a task uses the copy in dir, and forgets the tasks that have ended.
func hasCopyUsers(dir string) (used bool) {
	users, err := os.ReadDir(filepath.Join(dir, copyUsersName))
	for _, u := range users {
		link := filepath.Join(dir, copyUsersName, u.Name())
		if _, err := os.Stat(link); errors.Is(err, fs.ErrNotExist) {
			_ = os.Remove(link)
		} else {
			used = true
		}
	}
	return used || err != nil && !errors.Is(err, fs.ErrNotExist)
}

// IdleCopyBytes returns the size of the extracted copies that no task uses. The Manager deletes them when tasks need the space.
func (mgr *Manager) IdleCopyBytes() int64 {
	mgr.copies.mu.Lock()
	defer mgr.copies.mu.Unlock()
	return mgr.copies.idleBytes
}

// EvictIdleCopies deletes the extracted copies that no task uses, to free disk space. It reports whether it deleted a copy.
func (mgr *Manager) EvictIdleCopies() bool { return mgr.copies.evict(0, mgr.hasContent) }

// hasContent reports whether the store has content, or a shard of it.
func (mgr *Manager) hasContent(d checkpoint.Digest) bool {
	return mgr.Store.HasFiles(d, chunk.FileSet{})
}
