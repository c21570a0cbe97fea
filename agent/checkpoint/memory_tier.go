package checkpoint

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
)

const (
	storeDirName  = "store" // the store's subdirectory of a job directory
	taskDirPrefix = "task-" // followed by a random name, because tasks may run as the same user
	ownerLink     = "owner" // symlink from a directory back to the symlink that keeps it alive
	// SavesDirName is the subdirectory of a task's tmpfs directory in which the task saves
	// checkpoints.
	SavesDirName = "checkpoints"
)

// MemoryTier stores checkpoints in a tmpfs, with one Store per job and one directory per task. Jobs
// do not share a Store because the stored files are hard links to files that the job's tasks own.
// Directories are created on demand and removed when empty. Package content decides what to keep.
//
// A MemoryTier is safe for concurrent use.
type MemoryTier struct {
	link     string // symlink in the data directory through which the next agent process finds root
	tmpfsDir string // mount point of the tmpfs

	mu   sync.Mutex
	root *tmpfsRoot // nil while nothing is stored
	jobs map[string]*memoryJob
}

// memoryJob is the in-memory state of one job.
type memoryJob struct {
	store    *Store
	refCount int // number of unreleased AcquireStore calls
}

// OpenMemoryTier opens the checkpoints that a previous agent process left in memory, following link
// in the data directory. It also removes tmpfs directories whose agents' data directories no longer
// exist. tmpfsDir defaults to /dev/shm.
func OpenMemoryTier(link, tmpfsDir string) *MemoryTier {
	m := &MemoryTier{link: link, tmpfsDir: cmp.Or(tmpfsDir, defaultTmpfsDir), jobs: map[string]*memoryJob{}}
	removeOrphanedRoots(m.tmpfsDir)
	removeOrphanedRoots(rootParent(m.tmpfsDir))
	if m.root = findTmpfsRoot(link); m.root == nil {
		return m
	}
	entries, _ := os.ReadDir(m.root.dir)
	for _, e := range entries {
		if e.IsDir() && m.openJobStore(e.Name()) != nil {
			// The loss is reported when the servers next request the content.
			_ = os.RemoveAll(filepath.Join(m.root.dir, e.Name()))
		}
	}
	m.CollectGarbage()
	return m
}

// Close unlocks the tier and leaves its content for the next agent process.
func (m *MemoryTier) Close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.root != nil {
		m.root.unlock()
	}
}

// openJobStore opens a job's store, creating it if necessary. m.mu must be held.
func (m *MemoryTier) openJobStore(id string) (err error) {
	if m.jobs[id] != nil {
		return nil
	}
	if !filepath.IsLocal(id) || strings.Contains(id, "/") {
		return fmt.Errorf("invalid job ID %q", id)
	}
	if m.root == nil {
		if m.root, err = createTmpfsRoot(m.tmpfsDir, m.link); err != nil {
			return err
		}
	}
	dir := filepath.Join(m.root.dir, id)
	if err := mkdirTraversable(dir); err != nil {
		return err
	}
	store, err := OpenStore(filepath.Join(dir, storeDirName))
	if err != nil {
		return err
	}
	store.Reserve, store.InMemory = tmpfsReserveBytes, true
	m.jobs[id] = &memoryJob{store: store}
	return nil
}

// mkdirTraversable creates a directory that all users can traverse but only the owner can list.
func mkdirTraversable(dir string) error {
	if err := os.Mkdir(dir, 0o711); err != nil && !os.IsExist(err) {
		return err
	}
	return os.Chmod(dir, 0o711)
}

// AcquireStore returns a job's store for writing. Unreferenced content in the store is not garbage
// collected until release is called.
func (m *MemoryTier) AcquireStore(id string) (store *Store, release func(), err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.openJobStore(id); err != nil {
		return nil, nil, err
	}
	j := m.jobs[id]
	j.refCount++
	return j.store, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		j.refCount--
	}, nil
}

// JobStore returns a job's store for reading, or nil if the job has no store.
func (m *MemoryTier) JobStore(id string) *Store {
	m.mu.Lock()
	defer m.mu.Unlock()
	if j := m.jobs[id]; j != nil {
		return j.store
	}
	return nil
}

// allStores returns the stores of all jobs.
func (m *MemoryTier) allStores() (all []*Store) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(m.jobs)) {
		all = append(all, m.jobs[id].store)
	}
	return all
}

// FindStoreWith returns a store that has the complete content d, or nil if there is none.
func (m *MemoryTier) FindStoreWith(d Digest) *Store {
	for _, s := range m.allStores() {
		if s.Has(d) {
			return s
		}
	}
	return nil
}

// Ref returns the Ref stored under k.
func (m *MemoryTier) Ref(k Key) (Ref, bool) {
	if s := m.JobStore(k.Job); s != nil {
		return s.Ref(k)
	}
	return Ref{}, false
}

// Refs returns the Refs of all jobs.
func (m *MemoryTier) Refs() (all []Ref) {
	for _, s := range m.allStores() {
		all = append(all, s.Refs()...)
	}
	return all
}

// DropRef removes the Ref for k, and its content unless the content is still pinned.
func (m *MemoryTier) DropRef(k Key) {
	if s := m.JobStore(k.Job); s != nil {
		s.DropRef(k)
	}
}

// DropCorrupt removes d from every store in which it is incomplete and returns the Refs that were
// lost. The content is not repaired, because a task may be rewriting the files.
func (m *MemoryTier) DropCorrupt(d Digest) (lost []Ref) {
	for _, s := range m.allStores() {
		if s.Has(d) {
			continue
		}
		if refs := s.RemoveRefsTo(d); len(refs) > 0 {
			lost = append(lost, refs...)
			s.Store.RemoveIfUnpinned(d)
		}
	}
	return lost
}

// ContainsPath reports whether path is inside the tier's directory.
func (m *MemoryTier) ContainsPath(path string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.root != nil && strings.HasPrefix(path, m.root.dir+"/")
}

// CreateTaskDir creates a directory with a SavesDirName subdirectory for a task of job id, and a
// symlink to it at link. The task's user must not be able to modify link. The directory is kept as
// long as the symlink exists.
func (m *MemoryTier) CreateTaskDir(id, link string) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := m.openJobStore(id); err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(filepath.Join(m.root.dir, id), taskDirPrefix+randomName()+"-")
	if err != nil {
		return "", err
	}
	_ = os.Remove(link) // may be left over from a failed start
	err = os.Chmod(dir, 0o711)
	if err == nil {
		err = os.Mkdir(filepath.Join(dir, SavesDirName), 0o700)
	}
	if err == nil {
		err = os.Symlink(link, filepath.Join(dir, ownerLink))
	}
	if err == nil {
		err = os.Symlink(dir, link)
	}
	return dir, err
}

// ResolveTaskDir returns the directory that CreateTaskDir created for link. It returns "" if there
// is none, for example after a reboot.
func (m *MemoryTier) ResolveTaskDir(link string) string {
	dir, err := os.Readlink(link)
	if err != nil || !m.ContainsPath(dir) {
		return ""
	}
	return dir
}

// CollectGarbage removes the directories of deleted tasks, unreferenced content, and empty job
// directories.
func (m *MemoryTier) CollectGarbage() {
	for _, dir := range m.orphanedTaskDirs() {
		_ = os.RemoveAll(dir) // m.mu is not held, because the kernel needs about 0.1 s per GB
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, j := range m.jobs {
		if j.refCount > 0 {
			continue
		}
		j.store.EvictAllIdle()
		dir := filepath.Join(m.root.dir, id)
		if entries, _ := os.ReadDir(dir); j.store.Usage().Contents == 0 && len(entries) <= 1 && os.RemoveAll(dir) == nil {
			delete(m.jobs, id)
		}
	}
	if m.root != nil && len(m.jobs) == 0 {
		m.root.remove(m.link)
		m.root = nil
	}
}

// orphanedTaskDirs returns the task directories whose symlinks no longer point to them.
func (m *MemoryTier) orphanedTaskDirs() (dirs []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.jobs {
		entries, _ := os.ReadDir(filepath.Join(m.root.dir, id))
		for _, e := range entries {
			if dir := filepath.Join(m.root.dir, id, e.Name()); e.Name() != storeDirName && !hasLiveOwnerLink(dir) {
				dirs = append(dirs, dir)
			}
		}
	}
	return dirs
}
