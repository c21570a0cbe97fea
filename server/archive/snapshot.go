package archive

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
)

// This file transfers the archive together with a Raft snapshot. The sender calls
// PrependToSnapshot, and the receiver's SnapshotStore splits the archive off again. Snapshots on
// disk do not include the archive and stay small. Raft treats the stream as opaque bytes and needs
// no changes.

// PrependToSnapshot returns a reader for the archive up to index followed by the snapshot, and the
// total size. An empty archive is omitted.
// cleanup removes the temporary file created in dir.
func PrependToSnapshot(a *Archive, dir string, index uint64, snapshot io.Reader, size int64) (r io.Reader, totalSize int64, cleanup func() error, err error) {
	h, err := a.Header()
	if err != nil || h.Jobs == 0 {
		return snapshot, size, func() error { return nil }, err
	}
	// Export to a file first. Raft needs the size in advance, and a slow receiver must not block
	// writes to the archive.
	f, err := os.CreateTemp(dir, "archive-*.sent")
	if err != nil {
		return nil, 0, nil, fmt.Errorf("cannot copy the job archive: %w", err)
	}
	cleanup = func() error { return errors.Join(f.Close(), os.Remove(f.Name())) }
	if err := a.Export(f, index); err != nil {
		return nil, 0, nil, errors.Join(err, cleanup())
	}
	length, err := f.Seek(0, io.SeekCurrent)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, 0, nil, errors.Join(fmt.Errorf("cannot copy the job archive: %w", err), cleanup())
	}
	return io.MultiReader(f, snapshot), length + size, cleanup, nil
}

// RemoveTempExports removes the temporary files of PrependToSnapshot that a crash left in dir.
func RemoveTempExports(dir string) error {
	left, err := filepath.Glob(filepath.Join(dir, "archive-*.sent"))
	for _, name := range left {
		err = errors.Join(err, os.Remove(name))
	}
	return err
}

// SnapshotStore wraps a raft.SnapshotStore. It strips the archive prefix from incoming snapshots
// and imports the prefix into Archive.
type SnapshotStore struct {
	raft.SnapshotStore
	Archive *Archive
}

// Create opens a snapshot for writing.
func (s *SnapshotStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, cIndex uint64, t raft.Transport) (raft.SnapshotSink, error) {
	inner, err := s.SnapshotStore.Create(v, index, term, c, cIndex, t)
	if err != nil {
		return nil, err
	}
	return &splittingSink{SnapshotSink: inner, archive: s.Archive}, nil
}

// splittingSink is a snapshot sink that checks the first bytes for an archive prefix. If a prefix
// is present, writes go through a pipe to a goroutine that imports the archive and copies the
// remainder to the underlying sink.
type splittingSink struct {
	raft.SnapshotSink
	archive  *Archive
	head     []byte // buffered until the prefix can be detected
	detected bool
	pipe     *io.PipeWriter // nil if there is no archive prefix
	done     chan error
}

var errCancelled = errors.New("the snapshot was cancelled")

// Write appends to the archive or the snapshot.
func (s *splittingSink) Write(p []byte) (int, error) {
	if s.detected {
		return s.forwardBytes(p)
	}
	s.head = append(s.head, p...)
	if len(s.head) < len(magic) {
		return len(p), nil
	}
	if err := s.detectArchivePrefix(); err != nil {
		return 0, err
	}
	return len(p), nil
}

func (s *splittingSink) forwardBytes(p []byte) (int, error) {
	if s.pipe != nil {
		return s.pipe.Write(p)
	}
	return s.SnapshotSink.Write(p)
}

// detectArchivePrefix checks the buffered head for the archive magic, starts the import if the
// magic is present, and forwards the buffered bytes.
func (s *splittingSink) detectArchivePrefix() error {
	head := s.head
	s.head, s.detected = nil, true
	if rest, found := bytes.CutPrefix(head, []byte(magic)); found {
		r, w := io.Pipe()
		s.pipe, s.done, head = w, make(chan error, 1), rest
		go func() {
			err := s.splitStream(r)
			_ = r.CloseWithError(err) // never fails; later writes fail even if err is nil
			s.done <- err
		}()
	}
	_, err := s.forwardBytes(head)
	return err
}

func (s *splittingSink) splitStream(r io.Reader) error {
	in := bufio.NewReader(r)
	if err := s.archive.StageImport(in); err != nil {
		return err
	}
	_, err := io.Copy(s.SnapshotSink, in)
	return err
}

// Close commits the archive and then the snapshot. An archive that is ahead of the state is
// harmless, because replayed entries are not archived twice.
func (s *splittingSink) Close() error {
	if !s.detected && len(s.head) > 0 {
		if err := s.detectArchivePrefix(); err != nil {
			return errors.Join(err, s.SnapshotSink.Cancel())
		}
	}
	if s.pipe != nil {
		err := s.pipe.Close()
		if err = errors.Join(err, <-s.done); err == nil {
			err = s.archive.CommitImport()
		}
		s.pipe = nil // a later Cancel must not wait for the import again
		s.archive.discardImport()
		if err != nil {
			return errors.Join(err, s.SnapshotSink.Cancel())
		}
	}
	return s.SnapshotSink.Close()
}

// Cancel abandons the snapshot and the archive import.
func (s *splittingSink) Cancel() error {
	if s.pipe != nil {
		_ = s.pipe.CloseWithError(errCancelled) // never fails
		<-s.done
		s.archive.discardImport()
	}
	return s.SnapshotSink.Cancel()
}
