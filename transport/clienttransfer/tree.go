package clienttransfer

import (
	"context"
	"errors"
	"io"
	"slices"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/savetree"
)

// This file reads a file or directory of a checkpoint tree as content of its own. The reader maps the
// chunks to those of the tree's parts, so no node has to store that content.

// TreePart is a part of a checkpoint tree on a node or in a store.
type TreePart struct {
	Digest []byte
	Read   OpenStreamFunc
}

// Tree holds the manifests and indexes of some parts of a recovery point.
type Tree struct {
	Indexes   []*savetree.Index // in the order of the parts
	parts     []TreePart
	manifests []*chunk.Manifest
}

// OpenTree reads the descriptions of parts, which must be sorted by rank.
func OpenTree(ctx context.Context, parts []TreePart) (*Tree, error) {
	t := &Tree{parts: parts}
	for _, p := range parts {
		d, err := chunk.DigestFromBytes(p.Digest)
		if err != nil {
			return nil, err
		}
		m, err := FetchManifest(ctx, d, p.Read)
		if err != nil {
			return nil, err
		}
		index, err := fetchIndex(ctx, m, p.Read)
		if err != nil {
			return nil, err
		}
		t.manifests = append(t.manifests, m)
		t.Indexes = append(t.Indexes, index)
	}
	return t, nil
}

// Only returns the tree that has only part i.
func (t *Tree) Only(i int) *Tree {
	return &Tree{Indexes: t.Indexes[i : i+1], parts: t.parts[i : i+1], manifests: t.manifests[i : i+1]}
}

func fetchIndex(ctx context.Context, m *chunk.Manifest, read OpenStreamFunc) (*savetree.Index, error) {
	file, err := savetree.IndexFile(m)
	if err != nil {
		return nil, err
	}
	chunks := m.FileChunks(file)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := read(ctx, false, rangesToProto([]chunk.Range{chunks}))
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	buffer := &chunkBuffer{manifest: m, first: chunks.From, chunks: make([][]byte, chunks.To-chunks.From)}
	var decoder chunkDecoder
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return savetree.Decode(slices.Concat(buffer.chunks...))
		}
		if err != nil {
			return nil, fault.Crossed(err, false)
		}
		if n := int(part.GetChunk().GetNumber()); part.GetChunk() != nil && chunks.From <= n && n < chunks.To {
			if err := decoder.write(buffer, part.GetChunk()); err != nil {
				return nil, err
			}
		}
	}
}

// chunkBuffer collects consecutive chunks in memory.
type chunkBuffer struct {
	manifest *chunk.Manifest
	first    int
	chunks   [][]byte
}

func (b *chunkBuffer) Manifest() *chunk.Manifest { return b.manifest }

func (b *chunkBuffer) WriteChunk(i int, raw []byte) error {
	if !b.manifest.MatchesChunk(i, raw) {
		return chunk.ErrCorrupt
	}
	b.chunks[i-b.first] = slices.Clone(raw)
	return nil
}

// View is content whose chunks come from the parts of a Tree.
type View struct {
	Manifest *chunk.Manifest
	origins  []chunk.Origin
	tree     *Tree
}

// View returns the file or directory top of a merge of the tree's parts. An empty top selects the whole
// directory.
func (t *Tree) View(merged *savetree.Index, top string) (*View, error) {
	m, origins, err := merged.Compose(t.manifests, top)
	return &View{m, origins, t}, err
}

// Serve sends what a ReadContentRequest asks for, like ServeContent.
func (v *View) Serve(ctx context.Context, req *pb.ReadContentRequest, send func(*pb.ContentPart) error) error {
	if err := sendDescription(v.Manifest, req, send); err != nil {
		return err
	}
	wanted := map[chunk.Origin][]int32{} // a file can appear under several names
	byPart := map[chunk.Digest][]int{}
	for _, r := range rangesFromProto(v.Manifest, req.GetChunks()) {
		for i := r.From; i < r.To; i++ {
			from := v.origins[i]
			if wanted[from] == nil {
				byPart[from.Content] = append(byPart[from.Content], from.Chunk)
			}
			wanted[from] = append(wanted[from], int32(i))
		}
	}
	for i, m := range v.tree.manifests {
		chunks := byPart[m.Digest()]
		delete(byPart, m.Digest())
		err := relayChunks(ctx, v.tree.parts[i].Read, chunks, func(k *pb.ContentChunk) error {
			for _, number := range wanted[chunk.Origin{Content: m.Digest(), Chunk: int(k.Number)}] {
				if err := send(&pb.ContentPart{Part: &pb.ContentPart_Chunk{Chunk: &pb.ContentChunk{Number: number, Codec: k.Codec, Data: k.Data}}}); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// relayChunks reads the given chunks and passes each to send, still encoded.
func relayChunks(ctx context.Context, read OpenStreamFunc, chunks []int, send func(*pb.ContentChunk) error) error {
	if len(chunks) == 0 {
		return nil
	}
	var ranges []chunk.Range
	for _, i := range slices.Sorted(slices.Values(chunks)) {
		ranges = appendChunk(ranges, i)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := read(ctx, false, rangesToProto(ranges))
	for err == nil {
		var part *pb.ContentPart
		if part, err = stream.Recv(); part.GetChunk() != nil {
			err = send(part.GetChunk())
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return fault.Crossed(err, false)
}

// Read is the OpenStreamFunc of the view.
func (v *View) Read(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
	return NewStream(ctx, func(send func(*pb.ContentPart) error) error {
		return v.Serve(ctx, &pb.ReadContentRequest{Manifest: manifest, Chunks: chunks}, send)
	}), nil
}

// SendTo uploads the view to a node, like SendContent. start holds the node and the uploader.
func (v *View) SendTo(ctx context.Context, stream grpc.BidiStreamingClient[pb.SendContentInput, pb.SendContentOutput], start *pb.SendContentStart) (*pb.ContentStat, error) {
	return upload(stream, start, v.Manifest, func(wanted []chunk.Range, _ *pb.DirectOffer, send func(*pb.ContentChunk) error) error {
		return v.Serve(ctx, &pb.ReadContentRequest{Chunks: rangesToProto(wanted)}, func(part *pb.ContentPart) error { return send(part.GetChunk()) })
	})
}

// NewStream returns the receiving side of a stream that has no gRPC call behind it. produce runs in a
// new goroutine until it returns or ctx is canceled, and may call send concurrently. Only Recv may be called on the result.
func NewStream(ctx context.Context, produce func(send func(*pb.ContentPart) error) error) grpc.ServerStreamingClient[pb.ContentPart] {
	s := &localStream{parts: make(chan *pb.ContentPart)}
	go func() {
		defer close(s.parts)
		s.err = produce(func(part *pb.ContentPart) error {
			select {
			case s.parts <- part:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	}()
	return s
}

type localStream struct {
	grpc.ClientStream
	parts chan *pb.ContentPart
	err   error // valid after parts is closed
}

func (s *localStream) Recv() (*pb.ContentPart, error) {
	if part, ok := <-s.parts; ok {
		return part, nil
	}
	if s.err != nil {
		return nil, s.err
	}
	return nil, io.EOF
}
