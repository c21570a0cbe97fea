package extstore

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"iter"
	"path"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/objstore"
)

const (
	// smallFileBytes is the size below which files share blocks. A larger file has its own blocks, so a
	// small file that stays never keeps the data of a deleted large file in the store.
	smallFileBytes = 1 << 20
	// maxBaseParts limits the stored parts in which an upload searches for its small files.
	maxBaseParts = 4
	// nameHashBytes is the length of the hash that names a shared object. Only the objects of one run
	// can collide, and every index repeats the names.
	nameHashBytes = 12
)

// UploadTreePart is like UploadPart, but uses the tree layout and sends only the data that the run's
// shared objects lack. Releases without the tree layout cannot read the part.
//
// A block of a large file is named after its chunks, so the block is found under any path. A small file
// is found if a recent part has the same file. In a checkpoint tree, the file must also have the same path.
func (s *Store) UploadTreePart(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart, c *chunk.Content) error {
	if v.Managed != nil {
		if err := s.put(ctx, versionsDir(v)+startedObject, []byte(v.Artifact)); err != nil {
			return err
		}
	}
	m := c.Manifest()
	if m.NumChunks() == 0 || m.Chunk(0).Sum == (chunk.Sum{}) { // no chunk hashes to compare
		return s.UploadPart(ctx, v, p, c)
	}
	bases, err := s.baseParts(ctx, v, p)
	if err != nil {
		return err
	}
	stored, err := s.listSizes(ctx, sharedObjectsDir(v))
	if err != nil {
		return err
	}
	plan := newTreePlan(m)
	for _, base := range bases {
		baseManifest, index, err := s.readManifest(ctx, v, base)
		switch {
		case err != nil: // The upload sends the files of an unreadable part again.
		case index != nil:
			plan.reuse(baseManifest, index, stored)
		case baseManifest.Digest() == m.Digest(): // A committed version must stay readable for every release.
			return s.UploadPart(ctx, v, p, c)
		}
	}
	blocks := plan.placeChunks()
	piecesObject, pieces := plan.placePieces()
	index := plan.index()

	stored, err = s.claimForUpload(ctx, v, p, index.Objects)
	if err != nil {
		return err
	}
	if err := requireStored(v, plan.reused, stored); err != nil {
		return err
	}
	if err := s.uploadBlocks(ctx, sharedObjectsDir(v), blocks, stored, c); err != nil {
		return err
	}
	if len(pieces) > 0 {
		if err := s.put(ctx, sharedObjectsDir(v)+piecesObject, pieces); err != nil {
			return err
		}
	}
	return s.put(ctx, partDir(v, p)+manifestObject, index.encode())
}

// baseParts returns the stored parts that are most likely to have the files of p: p itself, the part of
// the same rank in the run's newest version, and the parts that were uploaded last.
func (s *Store) baseParts(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart) (bases []*pb.StoredPart, err error) {
	objects, err := s.list(ctx, runDir(v))
	if err != nil {
		return nil, err
	}
	objects = slices.DeleteFunc(objects, func(o objstore.ObjectInfo) bool { return path.Base(o.Name) != manifestObject })
	slices.SortStableFunc(objects, func(a, b objstore.ObjectInfo) int { return b.Modified.Compare(a.Modified) })
	add := func(digest []byte) {
		known := slices.ContainsFunc(bases, func(b *pb.StoredPart) bool { return bytes.Equal(b.ManifestSha256, digest) })
		if !known && len(bases) < maxBaseParts {
			bases = append(bases, &pb.StoredPart{ManifestSha256: digest})
		}
	}
	if slices.ContainsFunc(objects, func(o objstore.ObjectInfo) bool { return path.Dir(o.Name) == digestName(p) }) {
		add(p.ManifestSha256)
	}
	names, err := s.runVersionNames(ctx, v)
	if err != nil {
		return nil, err
	}
	if len(names) > 0 {
		newest, _ := s.readVersion(ctx, names[0]) // an unreadable version has no parts
		for _, other := range newest.GetParts() {
			if other.Rank == p.Rank {
				add(other.ManifestSha256)
			}
		}
	}
	for _, o := range objects {
		if digest, err := hex.DecodeString(path.Dir(o.Name)); err == nil {
			add(digest)
		}
	}
	return bases, nil
}

// piece is a range of an encoded manifest that stays the same while its file is unchanged: either one
// line, or the chunk hashes of one file.
type piece struct {
	key  pieceKey
	data []byte
}

// pieceKey identifies a piece among all manifests.
type pieceKey struct {
	path string // the file, if the piece contains chunk hashes
	sum  [sha256.Size]byte
}

// splitManifest returns the pieces of m and their sizes.
func splitManifest(m *chunk.Manifest) (pieces []piece, sizes []int) {
	add := func(path string, data []byte) {
		pieces = append(pieces, piece{pieceKey{path, sha256.Sum256(data)}, data})
		sizes = append(sizes, len(data))
	}
	const sumBytes = len(chunk.Sum{})
	text := m.Encode()
	sumsOffset := max(len(text)-m.NumChunks()*sumBytes, 0)
	for line := range bytes.Lines(text[:sumsOffset]) {
		add("", line)
	}
	sums := text[sumsOffset:]
	for file, e := range m.Entries {
		if r := m.FileChunks(file); r.From < r.To && r.To*sumBytes <= len(sums) {
			add(e.Path, sums[r.From*sumBytes:r.To*sumBytes])
		}
	}
	return pieces, sizes
}

// chunkKey identifies a chunk of a small file among all manifests. A tree includes the path, because
// references to equal files in other directories would fragment the index. The pieces of a volume change
// their names when other pieces are added.
type chunkKey struct {
	path   string
	offset int64
	sum    chunk.Sum
}

// treePlan assigns the chunks and the manifest pieces of a part to shared objects.
type treePlan struct {
	manifest   *chunk.Manifest
	pieces     []piece
	pieceSizes []int

	// A position has no object until the item is reused or placed.
	chunkPositions []position
	piecePositions []position
	reused         map[sharedObject]bool // objects of other uploads
}

func newTreePlan(m *chunk.Manifest) *treePlan {
	t := &treePlan{manifest: m, reused: map[sharedObject]bool{}}
	t.pieces, t.pieceSizes = splitManifest(m)
	t.chunkPositions = make([]position, m.NumChunks())
	t.piecePositions = make([]position, len(t.pieces))
	return t
}

// smallChunks yields the numbers and keys of the chunks of small files.
func smallChunks(m *chunk.Manifest) iter.Seq2[int, chunkKey] {
	return func(yield func(int, chunkKey) bool) {
		for i := range m.NumChunks() {
			c := m.Chunk(i)
			e := m.Entries[c.File]
			key := chunkKey{offset: c.Offset, sum: c.Sum}
			if m.IsTree() {
				key.path = e.Path
			}
			if e.Size < smallFileBytes && !yield(i, key) {
				return
			}
		}
	}
}

// reuse adopts the positions of the small files and manifest pieces that a stored part also has. It
// ignores an invalid index, and objects that stored does not list with the right size.
func (t *treePlan) reuse(base *chunk.Manifest, index *treeIndex, stored map[string]int) {
	adopt := func(to *position, from position) {
		if to.object == nil && from.object != nil && stored[from.object.Name] == from.object.Bytes {
			*to = from
			t.reused[*from.object] = true
		}
	}
	if positions, err := index.positions(index.Chunks, chunkSizes(base)); err == nil {
		byKey := map[chunkKey]position{}
		for i, key := range smallChunks(base) {
			byKey[key] = positions[i]
		}
		for i, key := range smallChunks(t.manifest) {
			adopt(&t.chunkPositions[i], byKey[key])
		}
	}
	pieces, sizes := splitManifest(base)
	if positions, err := index.positions(index.Manifest, sizes); err == nil {
		byKey := map[pieceKey]position{}
		for i, p := range pieces {
			byKey[p.key] = positions[i]
		}
		for i, p := range t.pieces {
			adopt(&t.piecePositions[i], byKey[p.key])
		}
	}
}

// placeChunks assigns the chunks without a position to blocks, and returns the distinct blocks.
func (t *treePlan) placeChunks() (blocks []*block) {
	m := t.manifest
	named := map[string]bool{}
	finish := func(b *block) {
		if b.bytes == 0 {
			return
		}
		hash := sha256.New()
		for _, c := range b.chunks {
			sum := m.Chunk(c.number).Sum
			hash.Write(sum[:])
		}
		object := &sharedObject{hex.EncodeToString(hash.Sum(nil)[:nameHashBytes]), b.bytes}
		for _, c := range b.chunks {
			t.chunkPositions[c.number] = position{object, c.offset}
		}
		if !named[object.Name] {
			named[object.Name] = true
			blocks = append(blocks, &block{object.Name, b.bytes, b.chunks})
		}
		*b = block{}
	}
	var small, large block
	for file, e := range m.Entries {
		b := &large
		if e.Size < smallFileBytes {
			b = &small
		}
		r := m.FileChunks(file)
		for i := r.From; i < r.To; i++ {
			if t.chunkPositions[i].object == nil {
				b.add(m, i)
			}
			if b.bytes >= blockBytes {
				finish(b)
			}
		}
		finish(&large)
	}
	finish(&small)
	return blocks
}

// placePieces assigns the manifest pieces without a position to one new object. The data is empty if
// there are no such pieces.
func (t *treePlan) placePieces() (name string, data []byte) {
	object := &sharedObject{}
	for i, p := range t.pieces {
		if t.piecePositions[i].object == nil {
			t.piecePositions[i] = position{object, len(data)}
			data = append(data, p.data...)
		}
	}
	if len(data) == 0 {
		return "", nil
	}
	data = compress(data)
	sum := sha256.Sum256(data)
	object.Name = hex.EncodeToString(sum[:nameHashBytes]) + ".gz"
	object.Bytes = len(data)
	return object.Name, data
}

// index returns the index of the part. All chunks and pieces must have a position.
func (t *treePlan) index() *treeIndex {
	x := &treeIndex{}
	x.Manifest = x.addExtents(t.piecePositions, t.pieceSizes)
	x.Chunks = x.addExtents(t.chunkPositions, chunkSizes(t.manifest))
	return x
}
