package chunk

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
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
	UID, GID int // the owner of the files that are no links; negative leaves the ownership unchanged
	Access   AccessMode
	Files    FileSet // the files of the manifest that the task needs
	// The time at which the caller began to obtain the content. Large content that a fetch has verified
	// since then is linked without being read again.
	RequestedAt time.Time
	// Series names the series that the task follows, if any. See BeginUpdate.
	Series string
	// Share, if set, describes the shared copy of a file that must be copied. Place sets the hash.
	Share func(file int) SharedCopy
	// OnLink, if set, is called for each path that becomes a hard link to a file of the store. Calls are concurrent.
	OnLink func(file int, stored fs.FileInfo)
}

// Stage opens content and calls stage, which creates a task's files. The content may be incomplete if it has the
// selected files. The error wraps ErrCorrupt if the content does not match its digest.
func (s *Store) Stage(ctx context.Context, d Digest, o StageOptions, stage func(*Content, *Stager) error) error {
	c, err := s.Open(d)
	if err != nil {
		return err
	}
	defer c.Close()
	cannotWrite := o.UID > 0 && o.UID != os.Geteuid()
	st := &Stager{StageOptions: o, content: c, link: o.Access == Protected || o.Access == ReadOnly && cannotWrite}
	start := time.Now()
	size := c.manifest.SizeOf(o.Files)
	st.trustSince = start.Add(-s.stagingTrustPeriod(size))
	if size > alwaysVerifyMemoryBytes && o.RequestedAt.Before(st.trustSince) {
		st.trustSince = o.RequestedAt
	}
	if err = ErrNotFound; c.MissingChunksOf(o.Files) == nil {
		err = stage(c, st)
	}
	if errors.Is(err, ErrNotFound) { // a concurrent reader can have found the corruption
		err = fmt.Errorf("%w: some chunks are missing", ErrCorrupt)
	}
	if errors.Is(err, ErrCorrupt) {
		_ = s.verifyContent(ctx, d, start) // find all damage, so that one fetch repairs the content
	}
	if err != nil {
		return fmt.Errorf("stage %s: %w", d, WrapNoSpace(err))
	}
	return nil
}

// A Stager gives a task whole files of one content. It is safe for concurrent use.
type Stager struct {
	StageOptions
	content *Content
	link    bool
	// An unmodified file that was verified after this time is linked without being read.
	trustSince time.Time
	// The store keeps identical files as one, but a task's cp -a would copy them as hard links.
	linkedInodes sync.Map
}

// maxExactCopyBytes is the size from which a link is worth more than a file's own time and inode.
const maxExactCopyBytes = 64 << 20

// Place verifies a file and creates it at dst. If isLinked is true, others use the same file, so the caller must not
// change its attributes. modified is the file's modification time, or zero.
func (o *Stager) Place(ctx context.Context, file int, dst string, modified time.Time) (isLinked bool, err error) {
	c := o.content
	if o.link || o.Access == Shared {
		if err := c.verifyFile(ctx, file, o.trustSince); err != nil {
			return false, err
		}
	}
	if o.Access == Shared && os.Link(filepath.Join(c.store.contentDir(c.object.digest, true), dataFileName(file)), dst) == nil {
		c.setModified(file, modified)
		return false, nil
	}
	if o.link && o.tryHardLink(file, dst, modified) {
		return true, nil
	}
	if o.Share != nil && c.manifest.HasChunkHashes() {
		shared := o.Share(file)
		shared.Sum = c.manifest.FileSum(file)
		if !modified.IsZero() {
			shared.Modified = modified
		}
		return true, c.store.LinkSharedCopy(ctx, shared, dst, func(out *os.File) error { return o.copyFile(ctx, file, out) })
	}
	out, err := os.OpenFile(dst, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return false, err
	}
	return false, errors.Join(o.copyFile(ctx, file, out), out.Close())
}

// setModified sets the time of a verified file, and keeps the verification unless a write could keep that time.
func (c *Content) setModified(file int, modified time.Time) {
	last := c.store.lastVerification(c.object, file)
	last.modified = modified
	if !modified.IsZero() && c.root.Chtimes(dataFileName(file), time.Time{}, last.modified) == nil && isDistinctFromNow(modified) {
		c.store.recordVerification(c.object, file, len(c.manifest.Entries), last)
	}
}

// tryHardLink stages entry i as a read-only hard link to the store's file and reports success. All
// links to a file share one mode, so linking fails if other content has already staged the file
// with a different mode. The first link also sets the time. See "Staging files for a task" in DESIGN.md for the
// files that are copied because a link would differ from them.
func (o *Stager) tryHardLink(i int, dst string, modified time.Time) bool {
	c := o.content
	info, err := c.root.Stat(dataFileName(i))
	if err != nil {
		return false
	}
	saved := c.manifest.Entries[i].Mode
	mode := 0o444 | saved&0o111
	if mode&^saved != 0 && info.Size() < MaxSize {
		return false
	}
	if uid, ok := fileOwner(info); !ok || uid == o.UID && o.Access != Protected || info.Mode().Perm() != mode && info.Mode().Perm() != filePerm {
		return false
	}
	_, isTaken := o.linkedInodes.LoadOrStore(inodeOf(info), true)
	isFirstLink := info.Mode().Perm() == filePerm
	hasOtherTime := !isFirstLink && !modified.IsZero() && !modified.Equal(info.ModTime())
	if (isTaken || hasOtherTime) && info.Size() < maxExactCopyBytes {
		return false
	}
	if isFirstLink {
		c.setModified(i, modified)
	}
	if c.root.Chmod(dataFileName(i), mode) != nil || !setStoreXattr(c.root, dataFileName(i), o.Series) {
		return false
	}
	dir, err := c.root.Open(".")
	if err != nil {
		return false
	}
	defer dir.Close()
	isLinked := linkToPath(dir, dataFileName(i), dst) == nil
	if isLinked && o.OnLink != nil {
		o.OnLink(i, info)
	}
	return isLinked
}

// Verify checks a file as Place does before it creates a link, and describes the store's file.
func (o *Stager) Verify(ctx context.Context, file int) (fs.FileInfo, error) {
	if err := o.content.verifyFile(ctx, file, o.trustSince); err != nil {
		return nil, err
	}
	return o.content.root.Stat(dataFileName(file))
}

// copyFile copies the file of entry i to out, using a reflink where the file system supports
// reflinks.
func (o *Stager) copyFile(ctx context.Context, i int, out *os.File) error {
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
