package extstore

import (
	"context"
	"errors"
	"io"
	"slices"
	"strconv"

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
	// parallelBlocks is the number of blocks of one part that are in memory and in transfer at a time.
	parallelBlocks = 4
)

// block is the range of chunks in one object.
type block struct {
	chunk.Range
	bytes int
}

func splitIntoBlocks(m *chunk.Manifest) (blocks []block) {
	var b block
	for i := range m.NumChunks() {
		b.To, b.bytes = i+1, b.bytes+m.Chunk(i).Size
		if b.bytes >= blockBytes || b.To == m.NumChunks() {
			blocks, b = append(blocks, b), block{Range: chunk.Range{From: b.To}}
		}
	}
	return blocks
}

// UploadPart copies the content c to the store as the part p of v. It verifies every chunk that it reads,
// and skips the blocks that an earlier call has uploaded.
func (s *Store) UploadPart(ctx context.Context, v *pb.StoredVersion, p *pb.StoredPart, c *chunk.Content) error {
	dir, m := partDir(v, p), c.Manifest()
	objects, err := s.list(ctx, dir)
	if err != nil {
		return err
	}
	sizes := map[string]int64{}
	for _, o := range objects {
		sizes[o.Name] = o.Bytes
	}
	uploads, uploadCtx := errgroup.WithContext(ctx)
	uploads.SetLimit(parallelBlocks)
	for n, b := range splitIntoBlocks(m) {
		if name := strconv.Itoa(n); sizes[name] != int64(b.bytes) && uploadCtx.Err() == nil {
			uploads.Go(func() error {
				data := make([]byte, 0, b.bytes)
				for i := b.From; i < b.To; i++ {
					raw, err := c.ReadChunk(i, data[len(data):])
					if err != nil {
						return err
					}
					data = append(data, raw...)
				}
				return s.put(uploadCtx, dir+name, data)
			})
		}
	}
	if err := errors.Join(uploads.Wait(), ctx.Err()); err != nil {
		return err
	}
	return s.put(ctx, dir+manifestObject, m.Encode())
}

// PartReader returns the function with which package clienttransfer reads the part p of v. The receiver
// verifies the data. The function must not be called concurrently.
func (s *Store) PartReader(v *pb.StoredVersion, p *pb.StoredPart) clienttransfer.OpenStreamFunc {
	dir := partDir(v, p)
	var m *chunk.Manifest
	return func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		if m == nil {
			var err error
			if m, err = s.readManifest(ctx, dir, p); err != nil {
				return nil, err
			}
		}
		stream := &partStream{parts: make(chan *pb.ContentPart, 1)}
		if manifest {
			stream.parts <- &pb.ContentPart{Part: &pb.ContentPart_Manifest{Manifest: m.Encode()}}
		}
		go func() {
			defer close(stream.parts)
			stream.err = s.sendChunks(ctx, dir, m, chunks, stream.parts)
		}()
		return stream, nil
	}
}

func (s *Store) readManifest(ctx context.Context, dir string, p *pb.StoredPart) (*chunk.Manifest, error) {
	d, err := chunk.DigestFromBytes(p.ManifestSha256)
	if err != nil {
		return nil, damagedError(dir, err)
	}
	text, err := s.get(ctx, dir+manifestObject, chunk.MaxManifestBytes)
	if err != nil {
		return nil, readError(dir+manifestObject, err)
	}
	m, err := chunk.DecodeManifest(d, text)
	if err != nil {
		return nil, damagedError(dir+manifestObject, err)
	}
	return m, nil
}

// sendChunks downloads the blocks that contain wanted chunks, and sends those chunks in any order.
func (s *Store) sendChunks(ctx context.Context, dir string, m *chunk.Manifest, ranges *pb.ContentRanges, out chan<- *pb.ContentPart) error {
	wanted := make([]bool, m.NumChunks())
	for _, r := range ranges.GetRanges() {
		for i := max(int(r.From), 0); i < min(int(r.To), len(wanted)); i++ {
			wanted[i] = true
		}
	}
	downloads, ctx := errgroup.WithContext(ctx)
	downloads.SetLimit(parallelBlocks)
	for n, b := range splitIntoBlocks(m) {
		if !slices.Contains(wanted[b.From:b.To], true) {
			continue
		}
		downloads.Go(func() error {
			name := dir + strconv.Itoa(n)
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
			for i := b.From; i < b.To; i++ {
				raw := data[:m.Chunk(i).Size]
				if data = data[len(raw):]; !wanted[i] {
					continue
				}
				if m.Chunk(i).Sum != (chunk.Sum{}) && !m.MatchesChunk(i, raw) { // the receiver's error would not name the object
					return damagedError(name, chunk.ErrCorrupt)
				}
				select {
				case out <- &pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: &pb.ContentChunk{Number: int32(i), Data: raw}}}:
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			return nil
		})
	}
	return downloads.Wait()
}

// partStream is the receiving side of a stream that has no gRPC call behind it. Only Recv may be called.
type partStream struct {
	grpc.ClientStream
	parts chan *pb.ContentPart
	err   error // valid after parts is closed
}

func (s *partStream) Recv() (*pb.ContentPart, error) {
	if part, ok := <-s.parts; ok {
		return part, nil
	}
	if s.err != nil {
		return nil, s.err
	}
	return nil, io.EOF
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
