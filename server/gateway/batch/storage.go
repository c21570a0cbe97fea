package batch

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"llmos/proto/util/atomicfile"
	"llmos/server/gateway/openai"
)

// The storage directory contains storeIDFile and these files:
//
//   - ID.json is the record of a file or batch. The record is written last, so its presence shows
//     that the object is complete.
//   - ID.data is the content of a file.
//   - ID.answers holds the results of a running batch.
//   - Names that start with a dot are temporary files.
const (
	storeIDFile            = "home" // contains the store ID: 6 hex digits that are part of every object ID
	recordSuffix           = ".json"
	contentSuffix          = ".data"
	resultsSuffix          = ".answers"
	diskCheckIntervalBytes = 16 << 20 // bytes written between two disk space checks
)

func (s *Server) loadRecords() error {
	storeID, err := os.ReadFile(s.path(storeIDFile))
	if errors.Is(err, os.ErrNotExist) {
		storeID = []byte(newStoreID())
		err = atomicfile.Write(s.path(storeIDFile), storeID, 0o600)
	}
	if err != nil {
		return err
	}
	s.storeID = string(storeID)
	entries, err := os.ReadDir(s.cfg.Dir)
	if err != nil {
		return err
	}
	unreadable := map[string]bool{}
	for _, e := range entries {
		if id, ok := strings.CutSuffix(e.Name(), recordSuffix); ok && !strings.HasPrefix(id, ".") {
			b, err := os.ReadFile(s.path(e.Name()))
			r := &objectRecord{}
			if err == nil {
				err = json.Unmarshal(b, r)
			}
			if err != nil || r.File == nil && r.Batch == nil {
				s.cfg.Log.Warn("skipping an unreadable file or batch record", "file", s.path(e.Name()), "err", err)
				unreadable[id] = true
				continue
			}
			s.records[id] = r
		}
	}
	for id, r := range s.records {
		if of := s.records[r.SourceBatch]; of != nil && !of.Batch.IsTerminal() { // the batch will recreate its result files
			delete(s.records, id)
			_ = os.Remove(s.path(id + recordSuffix))
		} else if r.File != nil {
			s.usedBytes[r.Owner] += r.File.Bytes
		}
	}
	for _, e := range entries {
		name := e.Name()
		id := strings.TrimSuffix(name, filepath.Ext(name))
		r := s.records[id]
		if name != storeIDFile && !unreadable[id] && (r == nil || strings.HasSuffix(name, resultsSuffix) && r.Batch.IsTerminal()) {
			_ = os.Remove(s.path(name)) // left over from an interrupted upload or deletion
		}
	}
	return nil
}

// saveRecord writes a record atomically. s.mu must be held.
func (s *Server) saveRecord(id string, r *objectRecord) error {
	b, err := json.Marshal(r)
	if err != nil {
		return err
	}
	return atomicfile.Write(s.path(id+recordSuffix), b, 0o600)
}

// removeRecord deletes a record and its data files. s.mu must be held.
func (s *Server) removeRecord(id string, r *objectRecord) error {
	if err := os.Remove(s.path(id + recordSuffix)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	delete(s.records, id)
	if r.File != nil {
		s.addUsedBytes(r.Owner, -r.File.Bytes)
	}
	_ = os.Remove(s.path(id + contentSuffix)) // on failure, the next startup removes the file
	_ = os.Remove(s.path(id + resultsSuffix))
	return nil
}

// removeExpired deletes expired files and batches, except for the input files of unfinished
// batches.
func (s *Server) removeExpired(now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for id, r := range s.records {
		if r.isExpired(now) && s.activeBatchForFile(id) == "" {
			if err := s.removeRecord(id, r); err != nil {
				s.cfg.Log.Warn("failed to remove an expired file or batch", "err", err)
			}
		}
	}
}

// activeBatchForFile returns the ID of an unfinished batch that uses file as input, or "". s.mu
// must be held.
func (s *Server) activeBatchForFile(file string) string {
	for id, r := range s.records {
		if r.Batch != nil && r.Batch.InputFile == file && !r.Batch.IsTerminal() {
			return id
		}
	}
	return ""
}

// addUsedBytes adds n to the owner's storage usage. s.mu must be held.
func (s *Server) addUsedBytes(owner string, n int64) {
	if s.usedBytes[owner] += n; s.usedBytes[owner] <= 0 {
		delete(s.usedBytes, owner)
	}
}

// tempFile is a file that is being written. The file is not visible to clients until commit.
type tempFile struct {
	d            *Server
	f            *os.File
	owner        string
	enforceQuota bool // apply the size limits per file and per API key
	size         int64
}

func (s *Server) createTempFile(owner string, enforceQuota bool) (*tempFile, error) {
	f, err := os.CreateTemp(s.cfg.Dir, ".new.*")
	if err != nil {
		return nil, err
	}
	return &tempFile{d: s, f: f, owner: owner, enforceQuota: enforceQuota}, nil
}

// Write appends b to the file. It fails if the disk is nearly full or a quota would be exceeded.
func (t *tempFile) Write(b []byte) (int, error) {
	next := t.size + int64(len(b))
	if t.size == 0 || next/diskCheckIntervalBytes > t.size/diskCheckIntervalBytes {
		if !t.d.hasDiskSpace() {
			return 0, diskFullError()
		}
	}
	if t.enforceQuota && next > t.d.limits.fileBytes {
		return 0, fileTooLargeError("the file is larger than the limit of %d bytes; split the file into smaller files", t.d.limits.fileBytes)
	}
	t.d.mu.Lock()
	over := t.enforceQuota && t.d.usedBytes[t.owner]+int64(len(b)) > t.d.limits.bytesPerKey
	if !over {
		t.d.addUsedBytes(t.owner, int64(len(b)))
		t.size = next
	}
	t.d.mu.Unlock()
	if over {
		return 0, fileTooLargeError("the API key's files would exceed the storage limit of %d bytes on this server; delete some files", t.d.limits.bytesPerKey)
	}
	return t.f.Write(b)
}

// discard deletes the file and releases its quota. After commit, discard does nothing.
func (t *tempFile) discard() {
	if t == nil || t.f == nil {
		return
	}
	_ = t.f.Close()
	_ = os.Remove(t.f.Name())
	t.f = nil
	t.d.mu.Lock()
	defer t.d.mu.Unlock()
	t.d.addUsedBytes(t.owner, -t.size)
}

// sync flushes the content to disk. Syncing can be slow, so the caller should not hold d.mu.
func (t *tempFile) sync() error { return t.f.Sync() }

// commit turns a synced temporary file into a stored file with a new ID. of is the ID of the batch
// that produced the file, if any. d.mu must be held.
func (t *tempFile) commit(f openai.File, of string, ttl time.Duration) (*openai.File, error) {
	now := time.Now()
	f.ID, f.Object, f.Bytes, f.Status = t.d.newID(openai.FileIDPrefix, now), "file", t.size, "processed"
	f.CreatedAt, f.ExpiresAt = openai.NullableInt(now.Unix()), openai.NullableInt(now.Add(ttl).Unix())
	r := &objectRecord{Owner: t.owner, File: &f, SourceBatch: of}
	if err := os.Rename(t.f.Name(), t.d.path(f.ID+contentSuffix)); err != nil {
		return nil, err
	}
	if err := t.d.saveRecord(f.ID, r); err != nil {
		_ = os.Remove(t.d.path(f.ID + contentSuffix))
		return nil, err
	}
	_ = t.f.Close() // already synced
	t.f = nil
	t.d.records[f.ID] = r
	return &f, nil
}

var _ io.Writer = (*tempFile)(nil)

func diskFullError() error {
	return &openai.Error{Status: 507, Type: openai.TypeServerError, Code: "no_room", NoRetry: true,
		Message: "the disk of the server that stores files is nearly full; delete some files, or contact the cluster administrator"}
}

func fileTooLargeError(format string, args ...any) error {
	return &openai.Error{Status: 413, Type: openai.TypeInvalidRequest, Param: "file", Message: fmt.Sprintf(format, args...)}
}
