package chunk

import (
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"time"
)

// This file stores what each uploader has proved. The records are files in the content's directory,
// so they survive a restart and are deleted together with the content. They are not synced, because
// a lost record only makes the user send data again.

const (
	// ProofLifetime is how long a finished upload or import counts as proof that the user has the
	// content.
	ProofLifetime = time.Hour

	sentLifetime     = 7 * 24 * time.Hour // how long an interrupted upload can be resumed
	maxUploadRecords = 64                 // per content; the oldest records are deleted first

	uploadRecordPrefix = "upload-"
	sentPrefix         = uploadRecordPrefix + "sent-"  // bitmap of the chunks of an unfinished upload
	proofPrefix        = uploadRecordPrefix + "proof-" // empty file that marks a finished upload
	uploadRecordTemp   = ".upload"
)

func uploadRecordName(prefix, uploader string) string {
	sum := sha256.Sum256([]byte(uploader))
	return prefix + hex.EncodeToString(sum[:])
}

// RecordProof records that uploader has all bytes of the content d.
func (s *Store) RecordProof(d Digest, uploader string) error {
	c, err := s.Open(d)
	if err != nil {
		return err
	}
	return errors.Join(c.recordProof(uploader), c.Close())
}

// HasProof reports whether a proof for uploader and the content d was recorded within ProofLifetime.
func (s *Store) HasProof(d Digest, uploader string) bool {
	c, err := s.open(d, false)
	if err != nil {
		return false
	}
	defer c.Close()
	return c.hasProof(uploader)
}

func (c *Content) recordProof(uploader string) error {
	if err := c.writeUploadRecord(proofPrefix, uploader, nil); err != nil {
		return fmt.Errorf("record the upload of %s: %w", c.object.digest, WrapNoSpace(err))
	}
	_ = c.root.Remove(uploadRecordName(sentPrefix, uploader))
	return nil
}

func (c *Content) hasProof(uploader string) bool {
	return c.isNewerThan(uploadRecordName(proofPrefix, uploader), ProofLifetime)
}

// loadSentChunks returns the chunks that uploader sent in unfinished uploads.
func (c *Content) loadSentChunks(uploader string) bitmap {
	var data []byte
	if name := uploadRecordName(sentPrefix, uploader); c.isNewerThan(name, sentLifetime) {
		data, _ = c.root.ReadFile(name) // an unreadable record counts as empty
	}
	return decodeBitmap(data, c.manifest.numChunks)
}

func (c *Content) isNewerThan(name string, age time.Duration) bool {
	info, err := c.root.Stat(name)
	return err == nil && time.Since(info.ModTime()) < age
}

// writeUploadRecord atomically creates or replaces a record.
func (c *Content) writeUploadRecord(prefix, uploader string, data []byte) error {
	c.uploadRecordsMu.Lock()
	defer c.uploadRecordsMu.Unlock()
	name := uploadRecordName(prefix, uploader)
	if _, err := c.root.Stat(name); err != nil {
		if err := c.trimUploadRecords(maxUploadRecords - 1); err != nil {
			return err
		}
	}
	if err := c.root.WriteFile(uploadRecordTemp, data, filePerm); err != nil {
		return err
	}
	return c.root.Rename(uploadRecordTemp, name)
}

// trimUploadRecords deletes all records except the newest keep.
func (c *Content) trimUploadRecords(keep int) error {
	dir, err := c.root.Open(".")
	if err != nil {
		return err
	}
	names, err := dir.Readdirnames(0)
	if err = errors.Join(err, dir.Close()); err != nil {
		return err
	}
	var records []fs.FileInfo
	for _, name := range names {
		if !strings.HasPrefix(name, uploadRecordPrefix) {
			continue
		}
		if info, err := c.root.Stat(name); err == nil {
			records = append(records, info)
		}
	}
	slices.SortFunc(records, func(a, b fs.FileInfo) int { return b.ModTime().Compare(a.ModTime()) })
	for _, info := range records[min(keep, len(records)):] {
		if err := c.root.Remove(info.Name()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
