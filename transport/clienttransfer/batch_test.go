package clienttransfer_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

func TestSmallVersionsShareStreamsAndSurviveFailedBatches(t *testing.T) {
	const versions = 5
	type contentStream = grpc.ServerStreamingClient[pb.ContentPart]
	check := func(t *testing.T, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	store, err := chunk.OpenStore(t.TempDir(), chunk.Limits{})
	check(t, err)
	var refs []*pb.ArtifactRef
	for i := range versions {
		dir := filepath.Join(t.TempDir(), "out")
		check(t, os.Mkdir(dir, 0o755))
		check(t, os.WriteFile(filepath.Join(dir, fmt.Sprint(i)), fmt.Append(nil, "data ", i), 0o644))
		m, err := dirtree.SavePath(t.Context(), store, dir, dirtree.SaveOptions{})
		check(t, err)
		d := m.Digest()
		refs = append(refs, &pb.ArtifactRef{ManifestSha256: d[:]})
	}
	for _, test := range []struct {
		name        string
		isLacking   bool // the node of the batch lacks version 1
		alter       func(*pb.ContentPart) error
		maxSeparate int32
	}{
		{name: "intact"},
		{name: "missing copy", isLacking: true, maxSeparate: 3},
		{name: "broken stream", maxSeparate: 3 * versions, alter: func(part *pb.ContentPart) error {
			if part.BatchPosition == 2 {
				return errors.New("the node has stopped")
			}
			return nil
		}},
		{name: "wrong positions", maxSeparate: 3 * versions, alter: func(part *pb.ContentPart) error {
			if part.GetChunk() != nil {
				part.BatchPosition++
			}
			return nil
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			var batches, separate atomic.Int32
			batcher := &clienttransfer.Batcher{}
			batcher.Read = func(ctx context.Context, req *pb.ReadContentRequest) (contentStream, error) {
				batches.Add(1)
				for i, read := range req.Batch {
					if test.isLacking && read.Artifact == refs[1] {
						req.Batch[i] = &pb.BatchedRead{Artifact: &pb.ArtifactRef{ManifestSha256: make([]byte, 32)}, Chunks: read.Chunks}
					}
				}
				return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
					return clienttransfer.ServeBatch(ctx, store, req, func(part *pb.ContentPart) error {
						if test.alter != nil {
							if err := test.alter(part); err != nil {
								return err
							}
						}
						return send(proto.CloneOf(part))
					})
				}), nil
			}
			var sources []clienttransfer.Source
			for _, ref := range refs {
				read := func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (contentStream, error) {
					separate.Add(1)
					req := &pb.ReadContentRequest{ManifestSha256: ref.ManifestSha256, Manifest: manifest, Chunks: chunks}
					return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
						sendCopy := func(part *pb.ContentPart) error { return send(proto.CloneOf(part)) }
						return clienttransfer.ServeContent(ctx, store, req, sendCopy)
					}), nil
				}
				sources = append(sources, clienttransfer.Source{Read: read, Batcher: batcher, Version: ref})
			}
			parts := make([]dirtree.ArrayPart, versions)
			check(t, clienttransfer.ReadTrees(t.Context(), sources, func(i int, tree *dirtree.Tree, err error) error {
				parts[i] = dirtree.ArrayPart{Index: int32(i), Tree: tree}
				return err
			}))
			merged, _, err := dirtree.MergeArray("out", parts, false)
			check(t, err)
			dest := filepath.Join(t.TempDir(), "out")
			check(t, clienttransfer.Pull(t.Context(), &merged.Tree, dest, clienttransfer.PullOptions{}))
			for i := range versions {
				if got, err := os.ReadFile(filepath.Join(dest, fmt.Sprint(i))); string(got) != fmt.Sprint("data ", i) {
					t.Errorf("file %d has the text %q (error: %v)", i, got, err)
				}
			}
			if batches.Load() > 2 || separate.Load() > test.maxSeparate {
				t.Errorf("the pull used %d batches and %d other streams, want at most 2 and %d",
					batches.Load(), separate.Load(), test.maxSeparate)
			}
		})
	}
}

func TestDirectBatchServesOnlyOfferedVersions(t *testing.T) {
	const versions = 4
	type contentStream = grpc.ServerStreamingClient[pb.ContentPart]
	node := startDirectNode(t)
	var offered int
	var relayed atomic.Int32
	batcher := &clienttransfer.Batcher{Creds: node.user}
	batcher.Read = func(ctx context.Context, req *pb.ReadContentRequest) (contentStream, error) {
		return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
			relay := func(part *pb.ContentPart) error {
				node.address(part.GetOffer())
				if part.GetChunk() != nil && !req.Manifest {
					relayed.Add(1)
				}
				return send(proto.CloneOf(part))
			}
			if req.Direct {
				return node.direct.OfferBatch(ctx, node.store, &pb.ReadContentRequest{Batch: req.Batch[:offered]}, relay)
			}
			return clienttransfer.ServeBatch(ctx, node.store, req, relay)
		}), nil
	}
	text := func(i int) string { return strings.Repeat(fmt.Sprint(i), 1<<20+1) }
	var sources []clienttransfer.Source
	for i := range versions {
		path := filepath.Join(t.TempDir(), fmt.Sprint(i))
		writeTestFile(t, path, []byte(text(i)))
		d := must(dirtree.SavePath(t.Context(), node.store, path, dirtree.SaveOptions{})).Digest()
		sources = append(sources, clienttransfer.Source{Batcher: batcher, Version: &pb.ArtifactRef{ManifestSha256: d[:]}})
	}
	for _, offered = range []int{versions, 1} {
		relayed.Store(0)
		parts := make([]dirtree.ArrayPart, versions)
		err := clienttransfer.ReadTrees(t.Context(), sources, func(i int, tree *dirtree.Tree, err error) error {
			parts[i].Tree = tree
			return err
		})
		merged, _, mergeErr := dirtree.MergeArray("out", must(parts, err), false)
		dest := filepath.Join(t.TempDir(), "out")
		if err := clienttransfer.Pull(t.Context(), &must(merged, mergeErr).Tree, dest, clienttransfer.PullOptions{}); err != nil {
			t.Fatal(err)
		}
		for i := range versions {
			if string(must(os.ReadFile(filepath.Join(dest, fmt.Sprint(i))))) != text(i) {
				t.Errorf("with %d offered versions, file %d has wrong data", offered, i)
			}
		}
		if got, least := int(relayed.Load()), 2*(versions-offered); got < least {
			t.Errorf("with %d offered versions, the server relayed %d chunks, want at least %d", offered, got, least)
		} else {
			t.Logf("with %d offered versions, the server relayed %d chunks", offered, got)
		}
	}
}
