package container

import (
	"context"
	"encoding/json"
	"io/fs"
	"math"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/docker"
	"llmos/proto/taskconventions"
)

// Pruning starts when free space on the runtime's file system falls below minFreePercent, and
// continues to targetFreePercent. The margin keeps the next pull from triggering pruning again.
const (
	minFreePercent     = 10
	targetFreePercent  = 15
	unpackedSizeFactor = 3 // upper estimate of size on disk over download size; typically 2 to 3
)

// ImageStore tracks the images that llmos has pulled. Each image has a record file, whose
// modification time is the time of last use. A task that is about to use an image locks the record
// file. Images without a record file are never pruned.
type ImageStore struct {
	Dir string // empty disables tracking and pruning
}

// imageRecord is the content of a record file in an ImageStore.
type imageRecord struct {
	ID    string   `json:"id"`
	Names []string `json:"names"` // references under which llmos pulled the image
}

func (s ImageStore) recordPath(id string) string {
	return filepath.Join(s.Dir, strings.TrimPrefix(id, "sha256:"))
}

// pinImage marks an image as recently used and protects the image from pruning until the returned file is
// closed. It returns nil if llmos did not pull the image.
func (s ImageStore) pinImage(id string) *os.File {
	if s.Dir == "" || id == "" {
		return nil
	}
	f, err := os.Open(s.recordPath(id))
	if err != nil {
		return nil
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_SH); err != nil {
		f.Close()
		return nil
	}
	now := time.Now()
	_ = os.Chtimes(s.recordPath(id), now, now)
	return f
}

// trackPull is called before a pull, and returns a function to call after the pull succeeds. That
// function records the image as pulled by llmos. The image is not recorded if it already existed
// without a record, or if reference previously resolved to an image without a record.
func (s ImageStore) trackPull(ctx context.Context, e *docker.Client, reference string) (done func(context.Context)) {
	none := func(context.Context) {}
	if s.Dir == "" {
		return none
	}
	before, err := e.ListImageIDs(ctx)
	if err != nil {
		return none
	}
	if old, err := e.InspectImage(ctx, reference); err == nil && !s.hasRecord(old.ID) || err != nil && !docker.IsNotFound(err) {
		return none
	}
	return func(ctx context.Context) {
		image, err := e.InspectImage(ctx, reference)
		if err != nil || slices.Contains(before, image.ID) && !s.hasRecord(image.ID) {
			return
		}
		k := s.readRecord(s.recordPath(image.ID))
		k.ID, k.Names = image.ID, append(k.Names, reference)
		slices.Sort(k.Names)
		k.Names = slices.Compact(k.Names)
		data, _ := json.Marshal(k) // marshaling strings cannot fail
		_ = os.WriteFile(s.recordPath(image.ID), data, 0o600)
	}
}

func (s ImageStore) hasRecord(id string) bool {
	_, err := os.Stat(s.recordPath(id))
	return err == nil
}

// accessDir returns the directory with a file for each queue that the registry has let pull an image.
func (s ImageStore) accessDir(id string) string {
	return filepath.Join(s.Dir+"-access", strings.TrimPrefix(id, "sha256:"))
}

// recordAccess ignores errors. Without the record, the queue's jobs wait during an outage of the registry.
func (s ImageStore) recordAccess(id, queue string) {
	if s.Dir != "" && os.MkdirAll(s.accessDir(id), 0o700) == nil {
		_ = os.WriteFile(filepath.Join(s.accessDir(id), url.PathEscape(queue)), nil, 0o600)
	}
}

func (s ImageStore) hasAccess(id, queue string) bool {
	info, err := os.Stat(filepath.Join(s.accessDir(id), url.PathEscape(queue)))
	return s.Dir != "" && err == nil && info.Mode().IsRegular()
}

func (s ImageStore) readRecord(path string) (k imageRecord) {
	if data, err := os.ReadFile(path); err == nil {
		_ = json.Unmarshal(data, &k) // a record truncated by a full disk has no ID, so no image is pruned for it
	}
	return k
}

// IsEmpty reports whether the store tracks no images.
func (s ImageStore) IsEmpty() bool {
	entries, err := os.ReadDir(s.Dir)
	return s.Dir == "" || err != nil || len(entries) == 0
}

// ImagePruner frees disk space by removing unused images that llmos has pulled.
type ImagePruner struct {
	store  ImageStore
	client *docker.Client

	DiskSpace func() (free, all int64, err error) // reports the space on the runtime's file system
}

// NewPruner returns an ImagePruner for the file system on which the runtime stores images.
func (s ImageStore) NewPruner(ctx context.Context, e *docker.Client) ImagePruner {
	r := ImagePruner{store: s, client: e, DiskSpace: func() (int64, int64, error) { return 0, 0, fs.ErrNotExist }}
	if s.IsEmpty() {
		return r
	}
	info, err := e.Info(ctx)
	if err != nil || info.DockerRootDir == "" {
		return r
	}
	r.DiskSpace = func() (free, all int64, err error) {
		var s unix.Statfs_t
		err = unix.Statfs(info.DockerRootDir, &s) // fails if the runtime is in a virtual machine
		return int64(s.Bavail) * s.Bsize, int64(s.Blocks) * s.Bsize, err
	}
	return r
}

// PruneIfLow removes images if less than 10% of the disk is free.
func (p ImagePruner) PruneIfLow(ctx context.Context) error {
	free, all, err := p.DiskSpace()
	if err == nil && free < all/100*minFreePercent {
		p.PruneUntilFree(ctx, all/100*targetFreePercent)
	}
	return err
}

// PruneAll makes ImagePruner.PruneUntilFree remove all unused images.
const PruneAll = math.MaxInt64

// PruneUntilFree removes images, least recently used first, until the given number of bytes is
// free.
func (p ImagePruner) PruneUntilFree(ctx context.Context, bytes int64) (removed int) {
	entries, err := os.ReadDir(p.store.Dir)
	if err != nil {
		return 0
	}
	used := map[string]time.Time{}
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			used[e.Name()] = info.ModTime()
		}
	}
	slices.SortFunc(entries, func(a, b fs.DirEntry) int { return used[a.Name()].Compare(used[b.Name()]) })
	for _, e := range entries {
		if free, _, err := p.DiskSpace(); err != nil || free >= bytes {
			break
		}
		if p.removeIfUnused(ctx, filepath.Join(p.store.Dir, e.Name())) {
			removed++
		}
	}
	return removed
}

// removeIfUnused removes the image of the record file at path, and reports whether the removal
// succeeded. An image is kept if it is pinned, is used by a container, or has a tag that llmos did
// not pull.
func (p ImagePruner) removeIfUnused(ctx context.Context, path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	if unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		return false
	}
	k := p.store.readRecord(path)
	image, err := p.client.InspectImage(ctx, k.ID)
	if k.ID == "" || docker.IsNotFound(err) {
		_ = os.Remove(path) // the image is already gone or the record is corrupt
		return false
	}
	if err != nil || slices.ContainsFunc(image.RepoTags, func(tag string) bool { return !k.ownsTag(tag) }) {
		return false
	}
	if used, err := p.client.IsImageInUse(ctx, k.ID); err != nil || used {
		return false
	}
	for _, name := range slices.Concat(image.RepoTags, image.RepoDigests, []string{k.ID}) {
		if err := p.client.RemoveImage(ctx, name); err != nil {
			return false
		}
	}
	_ = os.RemoveAll(p.store.accessDir(k.ID)) // a leftover record stays true
	return os.Remove(path) == nil
}

// ownsTag reports whether llmos pulled the image under tag.
func (r imageRecord) ownsTag(tag string) bool {
	return slices.ContainsFunc(r.Names, func(name string) bool {
		if taskconventions.ImageRepository(name) == name {
			name += ":latest"
		}
		return tag == name || strings.HasSuffix(tag, "/"+name) // Podman adds the prefix docker.io/library
	})
}
