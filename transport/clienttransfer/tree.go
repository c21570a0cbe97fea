package clienttransfer

import (
	"context"
	"io"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
	"llmos/transport/savetree"
)

// This file reads the parts of a checkpoint tree.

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
