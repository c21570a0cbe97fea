package chunk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// AccessMode determines how a task may access staged files.
type AccessMode int

const (
	// ReadWrite gives the task private copies, as reflinks where the file system supports them.
	ReadWrite AccessMode = iota
	// ReadOnly gives the task hard links to the store's files, provided that the task's user cannot
	// write to those files. Otherwise ReadOnly behaves like ReadWrite.
	ReadOnly
	// Shared gives the task hard links to the store's files and makes the task's user their owner.
	// Use Shared only for a store that belongs to a single user.
	Shared
	// Protected gives the task hard links to the store's files, whichever user runs the task. The caller
	// must prevent writes to the files, for example with a read-only mount.
	Protected
)

// StageOptions selects the files that a task gets, and how the task gets them.
type StageOptions struct {
	UID, GID int // see Stage
	Access   AccessMode
	Files    FileSet // all directories in the manifest are created
	// The time at which the caller began to obtain the content. Large content that a fetch has verified
	// since then is linked without being read again.
	RequestedAt time.Time
	// Series names the series that the task follows, if any. See BeginUpdate.
	Series string
	// Share, if set, describes the shared copy of a file that must be copied. StageFiles sets the hash.
	Share func(file int) SharedCopy
	// Recycling, if set, supplies files that need no copy. It requires chunk hashes and a nil Files.
	Recycling *Recycling
}

// Stage verifies content and atomically places it in the new directory dst for a task. It returns
// the path of the staged file or directory. Staged entries are owned by uid and gid, except that
// ReadOnly hard links stay owned by the store. A negative uid leaves ownership unchanged. The error
// wraps ErrCorrupt if the content does not match its digest.
func (s *Store) Stage(ctx context.Context, d Digest, dst string, uid, gid int, access AccessMode) (string, error) {
	return s.StageFiles(ctx, d, dst, StageOptions{UID: uid, GID: gid, Access: access, RequestedAt: time.Now()})
}

// StageFiles is like Stage with more options. The content may be incomplete if it has the selected files.
func (s *Store) StageFiles(ctx context.Context, d Digest, dst string, o StageOptions) (string, error) {
	tmp := dst + ".staging"
	if err := errors.Join(os.RemoveAll(tmp), os.RemoveAll(dst)); err != nil {
		return "", fmt.Errorf("stage %s: %w", d, err)
	}
	c, err := s.Open(d)
	if err != nil {
		return "", err
	}
	defer c.Close()
	cannotWrite := o.UID > 0 && o.UID != os.Geteuid()
	st := &stageOperation{StageOptions: o, content: c, dir: tmp, linked: make([]bool, len(c.manifest.Entries))}
	st.link = o.Access == Protected || o.Access == ReadOnly && cannotWrite
	start := time.Now()
	size := c.manifest.SizeOf(o.Files)
	st.trustSince = start.Add(-s.stagingTrustPeriod(size))
	if size > alwaysVerifyMemoryBytes && o.RequestedAt.Before(st.trustSince) {
		st.trustSince = o.RequestedAt
	}
	if err = st.stageAll(ctx); err == nil {
		err = os.Rename(tmp, dst)
	}
	if errors.Is(err, ErrNotFound) { // a concurrent reader found the corruption
		err = fmt.Errorf("%w: some chunks are missing", ErrCorrupt)
	}
	if errors.Is(err, ErrCorrupt) {
		_ = s.verifyContent(ctx, d, start) // find all damage, so that one fetch repairs the content
	}
	if err != nil {
		return "", errors.Join(fmt.Errorf("stage %s: %w", d, wrapNoSpace(err)), os.RemoveAll(tmp))
	}
	return filepath.Join(dst, c.manifest.Name()), nil
}

// stageOperation is the state of one call to StageFiles.
type stageOperation struct {
	StageOptions
	content *Content
	dir     string
	link    bool
	linked  []bool // hard-linked files that keep their mode and owner
	// An unmodified file that was verified after this time is linked without being read.
	trustSince time.Time
}

// stageAll creates all entries so that only the agent can access them. It then sets the final modes
// and owners, innermost first.
func (o *stageOperation) stageAll(ctx context.Context) error {
	if o.content.MissingChunksOf(o.Files) != nil {
		return fmt.Errorf("%w: some chunks are missing", ErrCorrupt)
	}
	if err := os.Mkdir(o.dir, 0o700); err != nil {
		return err
	}
	if _, packed := o.content.manifest.packedFileCount(); packed {
		recycled := o.Recycling.takePacks(o.content.manifest, o.dir)
		need := o.content.manifest.SizeOf(o.Files)
		for file := range recycled {
			need -= o.content.manifest.Entries[file].Size
		}
		ensureSpace := func() error { return nil }
		if err := o.content.store.allocateOutsideStore(need, ensureSpace); err != nil {
			return err
		}
		if err := o.content.extractPacks(ctx, o.dir, o.StageOptions, recycled, nil); err != nil {
			return err
		}
		return o.setModeAndOwner(o.dir, 0o755)
	}
	entries := o.content.manifest.Entries
	recycled := make([]bool, len(entries))
	for i, e := range entries {
		if !e.Dir {
			recycled[i] = o.Recycling.takeFile(o.content.manifest, i, o.entryPath(i))
			continue
		}
		if err := os.Mkdir(o.entryPath(i), 0o700); err != nil {
			return err
		}
	}
	if err := o.Recycling.removeRest(); err != nil {
		return err
	}
	// Links only verify their files, one file at a time on all cores.
	isLargeCopy := func(file int) bool { return !o.link && o.Access != Shared && o.content.manifest.isLargeFile(file) }
	err := o.content.manifest.forEachFile(ctx, isLargeCopy, func(file int) error {
		if !o.Files.Contains(file) || recycled[file] {
			return nil
		}
		if err := o.stageFile(ctx, file); err != nil {
			return fmt.Errorf("%s: %w", entries[file].Path, err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	top := fs.FileMode(0o755)
	for i := len(entries) - 1; i >= 0; i-- {
		if !entries[i].Dir && !o.Files.Contains(i) {
			continue
		}
		if o.linked[i] {
			if entries[i].Mode&0o004 == 0 {
				top = 0o700 // the link makes a private file world-readable, so keep other users out
			}
			continue
		}
		if err := o.setModeAndOwner(o.entryPath(i), entries[i].Mode); err != nil {
			return err
		}
	}
	return o.setModeAndOwner(o.dir, top)
}

func (o *stageOperation) entryPath(i int) string {
	return filepath.Join(o.dir, filepath.FromSlash(o.content.manifest.Entries[i].Path))
}

func (o *stageOperation) setModeAndOwner(path string, mode fs.FileMode) error {
	if err := os.Chmod(path, mode); err != nil || o.UID < 0 {
		return err
	}
	return os.Lchown(path, o.UID, o.GID)
}

// stageFile verifies and stages the file of entry i.
func (o *stageOperation) stageFile(ctx context.Context, i int) error {
	c := o.content
	isShared := o.Access == Shared
	if o.link || isShared {
		if err := c.verifyFile(ctx, i, o.trustSince); err != nil {
			return err
		}
		if isShared && os.Link(filepath.Join(c.store.contentDir(c.object.digest, true), dataFileName(i)), o.entryPath(i)) == nil || o.link && o.tryHardLink(i) {
			return nil
		}
	}
	if o.Share != nil && c.manifest.HasChunkHashes() {
		shared := o.Share(i)
		shared.Sum = c.manifest.FileSum(i)
		o.linked[i] = true
		return c.store.LinkSharedCopy(ctx, shared, o.entryPath(i), func(out *os.File) error { return o.copyFile(ctx, i, out) })
	}
	out, err := os.OpenFile(o.entryPath(i), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(o.copyFile(ctx, i, out), out.Close())
}

// tryHardLink stages entry i as a read-only hard link to the store's file and reports success. All
// links to a file share one mode, so linking fails if other content has already staged the file
// with a different mode.
func (o *stageOperation) tryHardLink(i int) bool {
	c := o.content
	info, err := c.root.Stat(dataFileName(i))
	if err != nil {
		return false
	}
	mode := 0o444 | o.content.manifest.Entries[i].Mode&0o111
	if uid, ok := fileOwner(info); !ok || uid == o.UID && o.Access != Protected || info.Mode().Perm() != mode && info.Mode().Perm() != filePerm {
		return false
	}
	if c.root.Chmod(dataFileName(i), mode) != nil || !setStoreXattr(c.root, dataFileName(i), o.Series) {
		return false
	}
	dir, err := c.root.Open(".")
	if err != nil {
		return false
	}
	defer dir.Close()
	if linkToPath(dir, dataFileName(i), o.entryPath(i)) != nil {
		return false
	}
	o.linked[i] = true
	return true
}

// copyFile copies the file of entry i to out, using a reflink where the file system supports
// reflinks.
func (o *stageOperation) copyFile(ctx context.Context, i int, out *os.File) error {
	c := o.content
	if in, err := c.root.Open(dataFileName(i)); err == nil {
		err = cloneFile(out, in)
		in.Close()
		if err == nil {
			return c.verifyFile(ctx, i, o.trustSince)
		}
	}
	if err := c.store.AllocateCopy(out, c.manifest, i); err != nil {
		return err
	}
	return c.readAndVerifyFile(ctx, i, out)
}

// storeFileXattr is an extended attribute on the store files that are hard-linked into a task's
// directory. Only root can set the attribute. A task may include a marked file in its output even
// though the task does not own the file. The value is the hash of a series if only the tasks that follow
// this series have linked the file.
const storeFileXattr = "trusted.llmos.content"
