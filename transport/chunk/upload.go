package chunk

import (
	"context"
	"errors"
	"slices"
	"sync"
)

// uploadSaveInterval is the number of chunks between two saves of an upload's progress. It bounds
// the data that an uploader must send again after a crash.
const uploadSaveInterval = 64

// ErrUploadIncomplete means that an upload ended before all wanted chunks had arrived.
var ErrUploadIncomplete = errors.New("the upload is incomplete")

// Uploader describes the user who sends an upload.
type Uploader struct {
	ID       string
	ReadsAll bool            // the user may read all content
	Readable map[Digest]bool // content that the user may read
}

// CanRead reports whether the uploader may read the content d.
func (u Uploader) CanRead(d Digest) bool { return u.ReadsAll || u.Readable[d] }

// Upload writes content on behalf of a user, and tracks the chunks that the user has proved to
// have. A digest or a chunk hash is no proof, because hashes are not secret. A chunk is proved if
// the user has sent the chunk, or if the chunk is part of content that the user may read.
//
// An Upload is safe for concurrent use and must be closed.
type Upload struct {
	content  *Content
	uploader string

	mu      sync.Mutex
	proved  bitmap
	sent    bitmap // the proved chunks that the user has sent, in this attempt or an earlier one
	unsaved int    // number of chunks in sent that are not yet recorded on disk
}

// BeginUpload opens content as OpenForWrite does, for an upload by the given user.
func (s *Store) BeginUpload(ctx context.Context, m *Manifest, by Uploader) (*Upload, error) {
	if m.version == manifestV1 && !by.CanRead(m.digest) { // without chunk hashes, any bytes would pass as proof
		return nil, unsupportedSourceError("a version 1 manifest cannot be uploaded")
	}
	c, err := s.OpenForWrite(ctx, m)
	if err != nil {
		return nil, err
	}
	u := &Upload{content: c, uploader: by.ID, sent: c.loadSentChunks(by.ID)}
	if by.CanRead(m.digest) || c.hasProof(by.ID) {
		u.proved = fullBitmap(m.numChunks)
		return u, nil
	}
	u.proved = slices.Clone(u.sent)
	if err := s.markReadableChunks(ctx, m, by.Readable, u.proved); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return u, nil
}

// markReadableChunks sets the bits of the chunks of m that are all zeros, or that also occur in the
// store's copy of some readable content.
func (s *Store) markReadableChunks(ctx context.Context, m *Manifest, readable map[Digest]bool, proved bitmap) error {
	unproved := map[uint64][]int{} // chunks by hash prefix
	for i := range m.sums {
		if m.IsZeroChunk(i) {
			proved.set(i)
		} else if !proved.has(i) {
			prefix := sumPrefix(&m.sums[i])
			unproved[prefix] = append(unproved[prefix], i)
		}
	}
	candidates := s.listByLastUse(func(o *contentRecord) bool { return readable[o.digest] })
	return searchChunks(s, candidates, unproved, func(other *Content) error {
		if other.manifest.version != m.version {
			return nil
		}
		for _, sum := range other.manifest.sums {
			prefix := sumPrefix(&sum)
			for _, i := range unproved[prefix] {
				if m.sums[i] == sum { // a prefix is no proof
					proved.set(i)
				}
			}
			delete(unproved, prefix)
		}
		return ctx.Err()
	})
}

// Manifest returns the manifest of the uploaded content.
func (u *Upload) Manifest() *Manifest { return u.content.manifest }

// WantedChunks returns the chunks that the user must send: those that the store lacks, and those
// that the user has not proved to have.
func (u *Upload) WantedChunks() []Range {
	u.mu.Lock()
	done := slices.Clone(u.proved)
	u.mu.Unlock()
	for _, r := range u.content.MissingChunks() {
		for i := r.From; i < r.To; i++ {
			done.clear(i)
		}
	}
	return done.unsetRanges(u.content.manifest.numChunks)
}

// WriteChunk verifies and stores chunk i as Content.WriteChunk does, and marks the chunk as proved.
func (u *Upload) WriteChunk(i int, raw []byte) error {
	if err := u.content.WriteChunk(i, raw); err != nil {
		return err
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.proved.set(i)
	u.sent.set(i)
	if u.unsaved++; u.unsaved >= uploadSaveInterval {
		u.saveLocked()
	}
	return nil
}

// saveLocked records the sent chunks for a later attempt. An error is ignored, because it only makes
// the user send those chunks again. u.mu must be held.
func (u *Upload) saveLocked() {
	_ = u.content.writeUploadRecord(sentPrefix, u.uploader, u.sent.encode())
	u.unsaved = 0
}

// Commit records the proof that the user has the content. It returns ErrUploadIncomplete if any
// chunk is still wanted.
func (u *Upload) Commit() error {
	if !u.content.IsComplete() || u.WantedChunks() != nil {
		return ErrUploadIncomplete
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if err := u.content.recordProof(u.uploader); err != nil {
		return err
	}
	u.unsaved = 0
	return nil
}

// Close releases the upload. The user's next upload of the same content resumes this one.
func (u *Upload) Close() error {
	u.mu.Lock()
	if u.unsaved > 0 {
		u.saveLocked()
	}
	u.mu.Unlock()
	return u.content.Close()
}
