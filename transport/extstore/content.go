package extstore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"io/fs"
	"slices"
	"sort"
	"strconv"
	"sync"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/objstore"
)

const (
	// blockBytes is the size at which a block ends. The value is part of the store's format.
	blockBytes = 16 << 20
	// parallelBlocks is the number of blocks of one part that are in transfer at a time. Large hosts
	// use more for downloads than for uploads, which run next to the job.
	parallelBlocks = 4
)

// block is an object that contains chunks.
type block struct {
	name   string // relative to the directory of the blocks
	bytes  int
	chunks []blockChunk
}

// blockChunk is the position of a chunk in a block.
type blockChunk struct {
	number int // in the manifest
	offset int
}

// add appends a chunk of m to the block.
func (b *block) add(m *chunk.Manifest, number int) {
	b.chunks = append(b.chunks, blockChunk{number, b.bytes})
	b.bytes += m.Chunk(number).Size
}

// splitIntoBlocks returns the blocks of a part in the block layout.
func splitIntoBlocks(m *chunk.Manifest) (blocks []*block) {
	var b *block
	for i := range m.NumChunks() {
		if b == nil || b.bytes >= blockBytes {
			b = &block{name: strconv.Itoa(len(blocks))}
			blocks = append(blocks, b)
		}
		b.add(m, i)
	}
	return blocks
}

// UploadPart copies the content c to the store as the part p of v, in the block layout. It verifies every
// chunk that it reads, and skips the blocks that an earlier call has uploaded.
func (s *Store) UploadPart(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart, c *chunk.Content) error {
	dir := partDir(v, p)
	stored, err := s.listSizes(ctx, dir)
	if err != nil {
		return err
	}
	if err := s.uploadBlocks(ctx, dir, splitIntoBlocks(c.Manifest()), stored, c); err != nil {
		return err
	}
	return s.put(ctx, dir+manifestObject, c.Manifest().Encode())
}

// uploadBlocks writes the blocks to dir, except for those that stored lists with the right size.
func (s *Store) uploadBlocks(ctx context.Context, dir string, blocks []*block, stored map[string]int, c *chunk.Content) error {
	uploads, uploadCtx := errgroup.WithContext(ctx)
	uploads.SetLimit(max(parallelBlocks, chunk.ScaleWorkers(1)))
	for _, b := range blocks {
		if stored[b.name] == b.bytes || uploadCtx.Err() != nil {
			continue
		}
		uploads.Go(func() error {
			putCtx, cancel := context.WithTimeout(uploadCtx, requestTimeout)
			defer cancel()
			r := &blockReader{content: c, block: b}
			err := s.objects.Put(putCtx, dir+b.name, io.NewSectionReader(r, 0, int64(b.bytes)), int64(b.bytes))
			return cmp.Or(r.close(), err) // the S3 client does not always wrap the error of a read
		})
	}
	return errors.Join(uploads.Wait(), ctx.Err())
}

// blockReader reads a block from local content. It buffers only one chunk, so that an upload to an
// unreachable store holds little memory.
type blockReader struct {
	content *chunk.Content
	block   *block

	mu        sync.Mutex // the HTTP client may still read after a request has failed
	buf       []byte     // the chunk that was read last
	bufOffset int        // offset of buf in the block
	err       error      // returned by all further reads
}

// ReadAt implements io.ReaderAt.
func (r *blockReader) ReadAt(p []byte, offset int64) (n int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n < len(p) && r.err == nil {
		at := int(offset) + n
		if at >= r.block.bytes {
			return n, io.EOF
		}
		if r.bufOffset <= at && at < r.bufOffset+len(r.buf) {
			n += copy(p[n:], r.buf[at-r.bufOffset:])
			continue
		}
		chunks := r.block.chunks
		next := sort.Search(len(chunks), func(i int) bool { return chunks[i].offset > at })
		r.bufOffset = chunks[next-1].offset
		r.buf, r.err = r.content.ReadChunk(chunks[next-1].number, r.buf[:0])
	}
	return n, r.err
}

// close ends the access to the content, and returns the error of a failed read.
func (r *blockReader) close() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.err
	r.err = fs.ErrClosed
	return err
}

// PartReader returns the function with which package clienttransfer reads the part p of v. The receiver
// verifies the data. The function must not be called concurrently.
func (s *Store) PartReader(v *pb.StoredVersion, p *pb.StoredPart) clienttransfer.OpenStreamFunc {
	var part *openedPart
	return func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		if part == nil {
			var err error
			if part, err = s.openPart(ctx, v, p); err != nil {
				return nil, err
			}
		}
		return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
			if manifest {
				if err := send(&pb.ContentPart{Part: &pb.ContentPart_Manifest{Manifest: part.manifest.Encode()}}); err != nil {
					return err
				}
			}
			return s.sendChunks(ctx, part, chunks, send)
		}), nil
	}
}

// openedPart describes where the chunks of a part are stored.
type openedPart struct {
	manifest *chunk.Manifest
	dir      string // directory of the blocks
	blocks   []*block
}

// openPart reads the manifest of a part in either layout.
func (s *Store) openPart(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart) (*openedPart, error) {
	m, index, err := s.readManifest(ctx, v, p)
	if err != nil {
		return nil, err
	}
	if index == nil {
		return &openedPart{m, partDir(v, p), splitIntoBlocks(m)}, nil
	}
	blocks, err := index.blocks(m)
	if err != nil {
		return nil, damagedError(partDir(v, p)+manifestObject, err)
	}
	return &openedPart{m, sharedObjectsDir(v), blocks}, nil
}

// readManifest returns the manifest of a part. The index is nil if the part has the block layout.
func (s *Store) readManifest(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart) (*chunk.Manifest, *treeIndex, error) {
	text, index, err := s.readManifestObject(ctx, v, p)
	if err == nil && index != nil {
		text, err = s.assembleManifest(ctx, v, index)
	}
	if err != nil {
		return nil, nil, err
	}
	name := partDir(v, p) + manifestObject
	d, err := chunk.DigestFromBytes(p.ManifestSha256)
	if err != nil {
		return nil, nil, damagedError(name, err)
	}
	m, err := chunk.DecodeManifest(d, text)
	if err != nil {
		return nil, nil, damagedError(name, err)
	}
	return m, index, nil
}

// readManifestObject detects the layout of a part. It returns either the encoded manifest of the block
// layout or the index of the tree layout.
func (s *Store) readManifestObject(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart) ([]byte, *treeIndex, error) {
	name := partDir(v, p) + manifestObject
	data, err := s.get(ctx, name, chunk.MaxManifestBytes)
	if err != nil {
		return nil, nil, readError(name, err)
	}
	if sum := sha256.Sum256(data); bytes.Equal(sum[:], p.ManifestSha256) {
		return data, nil, nil
	}
	index, err := decodeTreeIndex(data)
	if err != nil {
		return nil, nil, damagedError(name, err)
	}
	return nil, index, nil
}

// sendChunks downloads the blocks that contain wanted chunks, and sends those chunks in any order.
func (s *Store) sendChunks(ctx context.Context, part *openedPart, ranges *pb.ContentRanges, send func(*pb.ContentPart) error) error {
	m := part.manifest
	wanted := make([]bool, m.NumChunks())
	for _, r := range ranges.GetRanges() {
		for i := max(int(r.From), 0); i < min(int(r.To), len(wanted)); i++ {
			wanted[i] = true
		}
	}
	downloads, ctx := errgroup.WithContext(ctx)
	downloads.SetLimit(chunk.ScaleWorkers(parallelBlocks))
	for _, b := range part.blocks {
		if !slices.ContainsFunc(b.chunks, func(c blockChunk) bool { return wanted[c.number] }) {
			continue
		}
		downloads.Go(func() error {
			name := part.dir + b.name
			if err := ctx.Err(); err != nil {
				return err
			}
			data, err := s.get(ctx, name, int64(b.bytes))
			if err != nil {
				return readError(name, err)
			}
			if len(data) != b.bytes {
				return damagedError(name, io.ErrUnexpectedEOF)
			}
			for _, c := range b.chunks {
				i := c.number
				if !wanted[i] {
					continue
				}
				raw := data[c.offset:][:m.Chunk(i).Size]
				if m.Chunk(i).Sum != (chunk.Sum{}) && !m.MatchesChunk(i, raw) { // the receiver's error would not name the object
					return damagedError(name, chunk.ErrCorrupt)
				}
				if err := send(&pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: &pb.ContentChunk{Number: int32(i), Data: raw}}}); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return downloads.Wait()
}

// damagedError reports an object that will not become readable by waiting.
func damagedError(name string, err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the object %s in the store is missing or corrupt: %w", name, err).Hint("use an earlier step or version")
}

func readError(name string, err error) error {
	if errors.Is(err, objstore.ErrNotFound) {
		return damagedError(name, err)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot read from the store: %w", err)
}
