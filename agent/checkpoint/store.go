package checkpoint

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"

	"llmos/proto/limits"
	"llmos/proto/util/atomicfile"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

const (
	refsDirName     = "refs" // subdirectory of the store with one file per Ref
	maxRefFileBytes = 64 << 10
)

// Store is a chunk store with an index of Refs. Each Ref pins its content. A Store is safe for
// concurrent use.
type Store struct {
	*chunk.Store
	dir string

	mu   sync.Mutex
	refs map[Key]Ref
}

// storedRef is the on-disk form of a Ref.
type storedRef struct {
	Ref
	Digest    string `json:"digest"`
	ExpiresMS int64  `json:"expires_ms,omitempty"` // set only in the quarantine
}

// OpenStore opens the store in dir, creating it if necessary, and cleans up after interrupted
// writes. Unreferenced content is kept until its space is needed.
func OpenStore(dir string) (*Store, error) {
	content, err := chunk.OpenStore(dir, chunk.Limits{Reserve: limits.StoreReserveBytes})
	if err != nil {
		return nil, err
	}
	s := &Store{Store: content, dir: dir, refs: map[Key]Ref{}}
	if err := s.loadRefs(refsDirName, func(f storedRef) { s.refs[f.Key] = f.Ref }); err != nil {
		return nil, fmt.Errorf("cannot open the checkpoint store: %w", err)
	}
	return s, nil
}

// loadRefs pins the content of the Refs in a subdirectory and passes each Ref to add. It deletes
// Refs that are corrupt or whose content is missing. A file that cannot be read is left in place.
func (s *Store) loadRefs(subdir string, add func(storedRef)) error {
	dir := filepath.Join(s.dir, subdir)
	if err := atomicfile.MkdirAllSynced(dir, 0o700); err != nil {
		return err
	}
	files, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, f := range files {
		path := filepath.Join(dir, f.Name())
		data, err := os.ReadFile(path)
		if err != nil {
			continue
		}
		if ref, err := decodeRef(data); err == nil && s.Has(ref.Ref.Digest) && s.Pin(ref.Ref.Digest) == nil {
			add(ref)
			continue
		}
		_ = os.Remove(path)
	}
	return nil
}

func decodeRef(data []byte) (f storedRef, err error) {
	if len(data) > maxRefFileBytes {
		return f, errors.New("the file is too large")
	}
	if err := json.Unmarshal(data, &f); err != nil {
		return f, err
	}
	raw, err := hex.DecodeString(f.Digest)
	if err != nil {
		return f, err
	}
	f.Ref.Digest, err = ParseDigest(raw)
	return f, err
}

// Refs returns all Refs, sorted by artifact, job, epoch, step, revision and rank.
func (s *Store) Refs() []Ref {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.SortedFunc(maps.Values(s.refs), func(x, y Ref) int {
		a, b := x.Key, y.Key
		return cmp.Or(cmp.Compare(a.Artifact, b.Artifact), cmp.Compare(a.Job, b.Job), cmp.Compare(a.Epoch, b.Epoch),
			cmp.Compare(a.Step, b.Step), cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Rank, b.Rank))
	})
}

// Ref returns the Ref stored under k.
func (s *Store) Ref(k Key) (Ref, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, ok := s.refs[k]
	return r, ok
}

// Source is the location of a checkpoint that a task saved.
type Source struct {
	Root       chunk.Root // the task's working directory
	Path       string     // path of the file or directory, relative to Root
	Owner      int        // UID that must own all files; negative allows any owner
	TaskExited bool       // the task has exited, so the files no longer change
	// The files are never rewritten, so the store may hard-link them instead of copying.
	HardLink bool
	Verify   func() error // see chunk.TreeSource.Verify

	FallbackLevel uint32 // see Ref.FallbackLevel
	WorldSize     int32  // see Ref.WorldSize
	Proof         string // see Ref.Proof
}

// NewRef returns the Ref of the content m.
func NewRef(key Key, m *chunk.Manifest) Ref {
	files, bytes := dirtree.Measure(m)
	return Ref{Key: key, Name: m.Name(), Digest: m.Digest(), Size: bytes, Files: files}
}

func (src *Source) walk(ctx context.Context) (*dirtree.Listing, error) {
	o := dirtree.WalkOptions{Owner: dirtree.OwnerOrNil(src.Owner, 0), ResolveLink: src.resolveLink}
	o.Skip = func(e *dirtree.ListedEntry) bool { return e.Path == doneMarker }
	l, err := dirtree.Walk(ctx, src.Root, src.Path, path.Base(src.Path), o)
	switch {
	case err == nil, ctx.Err() != nil, errors.Is(err, ErrChanged):
		return l, err
	case chunk.IsSymlinkEscape(src.Root, src.Path, err):
		err = fmt.Errorf("%s is a symbolic link that points outside the working directory", path.Base(src.Path))
	case errors.Is(err, fs.ErrNotExist):
		err = fmt.Errorf("%s does not exist in the working directory", src.Path)
	}
	return nil, chunk.DetailedError{Kind: ErrRejected, Detail: err}
}

// resolveLink implements dirtree.WalkOptions.ResolveLink. A link to a file elsewhere in the working directory becomes a
// copy, and an absolute link into the checkpoint becomes relative.
func (src *Source) resolveLink(name, target, _ string) (string, error) {
	top := filepath.Join(src.Root.Name(), src.Path)
	if inner, err := filepath.Rel(top, target); err == nil && filepath.IsLocal(inner) {
		return filepath.Rel(path.Dir(name), inner)
	}
	info, err := src.Root.Stat(path.Join(src.Path, name))
	if errors.Is(err, fs.ErrNotExist) && !src.TaskExited { // the script may still write the target
		return "", ErrChanged
	}
	if err == nil && info.Mode().IsRegular() && !dirtree.IsInnerLink(name, target) {
		return "", nil
	}
	return target, nil
}

// AddCheckpoint copies a task's checkpoint into the store under key. The checkpoint becomes visible
// only after all of it is on disk. The error may wrap ErrRejected, ErrChanged or ErrNoSpace.
func (s *Store) AddCheckpoint(ctx context.Context, src Source, key Key, savedMS int64) (Ref, error) {
	l, err := src.walk(ctx)
	if err != nil {
		return Ref{}, err
	}
	// The model's files stay files of the manifest, so that a service can take them as weights.
	m, err := l.Save(ctx, s.Store, dirtree.SaveOptions{FewFiles: dirtree.MaxOwnFiles, HardLink: src.HardLink, Verify: src.Verify})
	if err != nil {
		return Ref{}, err
	}
	defer s.Unpin(m.Digest())
	ref := NewRef(key, m)
	ref.SavedMS = savedMS
	ref.FallbackLevel = src.FallbackLevel
	ref.WorldSize = src.WorldSize
	ref.Proof = src.Proof
	return ref, s.PutRef(ref)
}

// CopyFrom copies the content of r from another store, verifies its checksums and adds r. The error
// wraps ErrCorrupt if the source is corrupt.
func (s *Store) CopyFrom(ctx context.Context, from *Store, r Ref) error {
	source, err := from.Open(r.Digest)
	if err != nil {
		return err
	}
	defer source.Close()
	c, err := s.OpenForWrite(ctx, source.Manifest())
	if err != nil {
		return err
	}
	defer c.Close()
	var buf []byte
	for _, missing := range c.MissingChunks() {
		// Copy sequentially, because this is background work.
		for i := missing.From; i < missing.To; i++ {
			if buf, err = source.ReadChunk(i, buf); err == nil {
				err = c.WriteChunk(i, buf)
			}
			if err = cmp.Or(err, ctx.Err()); err != nil {
				return err
			}
		}
	}
	return s.PutRef(r)
}

// PutRef adds r, replacing any Ref with the same key. The content must already be in the store.
func (s *Store) PutRef(r Ref) error {
	if !s.Has(r.Digest) {
		return fmt.Errorf("cannot store %s: %w", r.Key, ErrNotFound)
	}
	data, err := json.Marshal(storedRef{Ref: r, Digest: r.Digest.String()})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.Pin(r.Digest); err != nil {
		return fmt.Errorf("cannot store %s: %w", r.Key, err)
	}
	if err := atomicfile.Write(s.refPath(r.Key), data, 0o600); err != nil {
		s.Unpin(r.Digest)
		return fmt.Errorf("cannot store %s: %w", r.Key, err)
	}
	old, had := s.refs[r.Key]
	s.refs[r.Key] = r
	if had {
		s.unpinAndDrop(old.Digest)
	}
	return nil
}

func (s *Store) refPath(k Key) string { return filepath.Join(s.dir, refsDirName, refFileName(k)) }

func refFileName(k Key) string {
	name := fmt.Sprintf("%s.e%d.s%d.r%d", url.PathEscape(k.Job), k.Epoch, k.Step, k.Rank)
	if k.Revision > 0 {
		name += fmt.Sprintf(".v%d", k.Revision)
	}
	if k.Artifact != "" { // hash the artifact name, which may be too long for a file name
		name = fmt.Sprintf("%x.%s", sha256.Sum256([]byte(k.Artifact)), name)
	}
	return name
}

// unpinAndDrop releases one pin of d and removes the content if no pin remains.
func (s *Store) unpinAndDrop(d Digest) {
	s.Unpin(d)
	s.Store.RemoveIfUnpinned(d)
}

// RemoveRefKeepContent removes the Ref for k but keeps the content until its space is needed.
func (s *Store) RemoveRefKeepContent(k Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r, ok := s.refs[k]; ok {
		delete(s.refs, k)
		_ = os.Remove(s.refPath(k))
		s.Unpin(r.Digest)
	}
}

// DropRef removes the Ref for k, and its content unless the content is still pinned.
func (s *Store) DropRef(k Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, ok := s.refs[k]
	if !ok {
		return
	}
	delete(s.refs, k)
	_ = os.Remove(s.refPath(k))
	s.unpinAndDrop(r.Digest)
}

// RemoveRefsTo removes and returns all Refs to the corrupt content d. The intact chunks are kept
// for a while, so that a fetch can repair the content.
func (s *Store) RemoveRefsTo(d Digest) (lost []Ref) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, r := range s.refs {
		if r.Digest == d {
			lost = append(lost, r)
			delete(s.refs, k)
			_ = os.Remove(s.refPath(k))
			s.Unpin(d)
		}
	}
	return lost
}
