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
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file reads a file or directory of a checkpoint tree as content of its own. The reader maps the
// chunks to those of the tree's parts, so no node has to store that content.

// Tree holds the manifests and indexes of some parts of a recovery point.
type Tree struct {
	Indexes []*savetree.Index // in the order of the parts
	Parts   []dirtree.Content // of type *Remote
}

// Add reads the description of a part. The parts must be added in the order of their ranks.
func (t *Tree) Add(ctx context.Context, digest []byte, source Source) error {
	part, err := OpenRemote(ctx, digest, source)
	if err != nil {
		return err
	}
	index, err := savetree.ReadIndex(part)
	t.Parts = append(t.Parts, part)
	t.Indexes = append(t.Indexes, index)
	return err
}

// Only returns the tree that has only part i.
func (t *Tree) Only(i int) *Tree {
	return &Tree{Indexes: t.Indexes[i : i+1], Parts: t.Parts[i : i+1]}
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
	var manifests []*chunk.Manifest
	for _, part := range t.Parts {
		manifests = append(manifests, part.Manifest())
	}
	m, origins, err := merged.Compose(manifests, top)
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
	for _, part := range v.tree.Parts {
		m := part.Manifest()
		chunks := byPart[m.Digest()]
		delete(byPart, m.Digest())
		err := relayChunks(ctx, part.(*Remote).Read, chunks, func(k *pb.ContentChunk) error {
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
