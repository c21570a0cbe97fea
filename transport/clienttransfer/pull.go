package clienttransfer

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"syscall"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/removeall"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file makes a local file or directory equal to a tree. Only the differences are fetched, and existing files are
// replaced after the download is complete.
//
// An existing directory is never renamed or replaced, because it may be a shell's working directory or contain mount
// points. If the directory is given as a symbolic link, the link is resolved once.

// PullOptions configures Pull.
type PullOptions struct {
	Delete     bool // remove the local files that the tree lacks
	OnProgress func(Progress)
	OnCompared func(bytes int64) // called with the number of local bytes newly compared
}

// Pull creates or updates dest. The contents of the tree must be of type *Remote.
func Pull(ctx context.Context, t *dirtree.Tree, dest string, o PullOptions) error {
	t = t.Select(func(e *dirtree.Entry) bool {
		return e.Mode&dirtree.ModeDeleted == 0 && !dirtree.IsTemporaryName(e.Path)
	})
	for i := range t.Entries { // an opaque directory would delete local files
		t.Entries[i].Xattrs = ""
	}
	if err := errors.Join(dirtree.CheckLocalName(filepath.Base(dest)), t.CheckLocalNames()); err != nil {
		return wrapPullError(dest, err)
	}
	if resolved, err := filepath.EvalSymlinks(dest); t.IsDir() && err == nil && isRealDir(resolved) {
		dest = resolved
	}
	p := &pull{PullOptions: o, tree: t, dest: dest}
	if t.IsDir() && isRealDir(dest) { // download inside dest, which can be a mount point
		return wrapPullError(dest, dirtree.WithWritableDir(dest, func() error { return p.run(ctx, dest) }))
	}
	if err := os.MkdirAll(filepath.Dir(dest), 0o755); err != nil {
		return wrapPullError(dest, err)
	}
	return wrapPullError(dest, p.run(ctx, filepath.Dir(dest)))
}

// isRealDir reports whether path is a directory and not a symbolic link to one.
func isRealDir(path string) bool {
	info, err := os.Lstat(path)
	return err == nil && info.IsDir()
}

// pull is the state of one call to Pull.
type pull struct {
	PullOptions
	tree *dirtree.Tree
	dest string
}

func (p *pull) localPath(e *dirtree.Entry) string {
	return filepath.Join(p.dest, filepath.FromSlash(e.Path))
}

// downloadDirName returns the name of the hidden directory for a destination with the given base name. It differs from
// the temporary names of all entries, because their names have no slash.
func downloadDirName(dest string) string { return dirtree.TemporaryName(dest + "/download") }

// run downloads the differences to a directory in parent, and applies them.
func (p *pull) run(ctx context.Context, parent string) error {
	existing, err := p.inspectDest()
	if err != nil {
		return err
	}
	d := newDownload(p, filepath.Join(parent, downloadDirName(filepath.Base(p.dest))), existing)
	defer d.removeIfEmpty()
	if err := d.run(ctx); err != nil {
		return err
	}
	o := dirtree.ExtractOptions{Update: true, Delete: p.Delete, IsCurrent: d.isCurrent, Place: d.place, OnRead: d.release}
	if parent == p.dest || !p.tree.IsDir() {
		err = p.tree.Extract(ctx, p.dest, o)
	} else {
		err = p.extractNewDir(ctx, o)
	}
	if err != nil {
		return err
	}
	return removeall.Writable(d.dir)
}

// extractNewDir makes the directory appear only after it is complete.
func (p *pull) extractNewDir(ctx context.Context, o dirtree.ExtractOptions) error {
	incomplete := filepath.Join(filepath.Dir(p.dest), dirtree.TemporaryName(filepath.Base(p.dest)+"/"))
	if err := removeall.Writable(incomplete); err != nil {
		return err
	}
	err := p.tree.Extract(ctx, incomplete, o)
	if info, statErr := os.Lstat(p.dest); err == nil && statErr == nil && !info.IsDir() {
		err = os.Remove(p.dest)
	}
	if err == nil {
		err = os.Rename(incomplete, p.dest)
	}
	return errors.Join(err, removeall.Writable(incomplete))
}

// inspectDest describes the local file at the path of each entry. An element is nil if the file is missing or is
// reachable only through a symbolic link. The error tells that a file would replace a directory that may not be deleted.
func (p *pull) inspectDest() ([]fs.FileInfo, error) {
	existing := make([]fs.FileInfo, len(p.tree.Entries))
	realDirs := map[string]bool{}
	for i := range p.tree.Entries {
		e := &p.tree.Entries[i]
		if i > 0 && !realDirs[path.Dir(e.Path)] {
			continue
		}
		info, err := os.Lstat(p.localPath(e))
		switch {
		case err != nil:
		case !info.IsDir():
			existing[i] = info
		case e.Mode.IsDir():
			realDirs[e.Path] = true
		default:
			if err := p.checkDirReplaceable(p.localPath(e)); err != nil {
				return nil, err
			}
		}
	}
	return existing, nil
}

// checkDirReplaceable returns an error unless a file or symbolic link may replace the directory dir.
func (p *pull) checkDirReplaceable(dir string) error {
	conflict := fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is a directory, but the artifact has a file with the same name", dir)
	if dir == filepath.Clean(p.dest) {
		return conflict.Hint("move the directory, or pull into another directory")
	}
	if entries, err := os.ReadDir(dir); !p.Delete && (err != nil || len(entries) > 0) {
		return conflict.Hint("move the directory, or add --delete")
	}
	return nil
}

// wrapPullError converts name, out-of-space and permission errors into faults that name the destination.
// Other errors are returned unchanged.
func wrapPullError(dest string, err error) error {
	if name, ok := errors.AsType[*dirtree.LocalNameError](err); ok {
		return invalidArgumentError("cannot write %s: %w", dest, name).
			Hint("pull the artifact on Linux, or rename the file and push the artifact again; the existing files are unchanged")
	}
	if chunk.IsDiskFull(err) {
		return fault.New(pb.ErrorKind_ERROR_KIND_NO_CAPACITY, "cannot write %s: %w", dest, chunk.ErrNoSpace).
			Hint("free disk space and run the command again")
	}
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		return invalidArgumentError("cannot write %s: %w", dest, err).Hint("choose a directory that you can write to")
	}
	return err
}
