package clienttransfer

import (
	"context"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file reads many small versions of one node, such as the parts of an array's output, in one transfer. A batch reports
// no errors. The ordinary read of each version follows, fetches what is still missing from any copy, and reports the error.

const (
	maxBatchReads = 1024 // the limit of ReadContentRequest.batch
	// maxBatchedBytes limits the chunks of one read in a batch. For more data, the cost of a stream is negligible.
	maxBatchedBytes = 2 << 20
	// minDirectBatchBytes is lower than minDirectBytes, because small chunks cost a server more for each byte.
	minDirectBatchBytes = 4 << 20
)

// A Batcher sends the requests with a batch for the versions of one node.
type Batcher struct {
	Read  func(ctx context.Context, req *pb.ReadContentRequest) (grpc.ServerStreamingClient[pb.ContentPart], error)
	Creds *transport.Credentials // optional; enables direct connections
}

// parts iterates over the response to req, until the stream ends or fails.
func (b *Batcher) parts(ctx context.Context, req *pb.ReadContentRequest) iter.Seq2[int, *pb.ContentPart] {
	return func(yield func(int, *pb.ContentPart) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		for part, err := range readParts(b.Read(ctx, req)) {
			position := int(part.GetBatchPosition())
			if err != nil || position < 0 || position >= len(req.Batch) || !yield(position, part) {
				return
			}
		}
	}
}

// forEachBatch divides the numbers below n into batches with one Batcher each, and calls do concurrently for the batches.
// batcherOf returns nil to omit a number.
func forEachBatch(n int, batcherOf func(i int) *Batcher, do func(b *Batcher, members []int)) {
	members := map[*Batcher][]int{}
	for i := range n {
		if b := batcherOf(i); b != nil {
			members[b] = append(members[b], i)
		}
	}
	var group errgroup.Group
	group.SetLimit(maxConcurrentContents)
	for b, all := range members {
		for batch := range slices.Chunk(all, maxBatchReads) {
			group.Go(func() error {
				do(b, batch)
				return nil
			})
		}
	}
	_ = group.Wait() // no call fails
}

// isSmall reports whether a batch should carry the chunks.
func isSmall(m *chunk.Manifest, ranges []chunk.Range) bool {
	size := sizeOfRanges(m, ranges)
	return size > 0 && size <= maxBatchedBytes
}

// ReadTrees reads the entries of many versions. Each source needs a Version with a digest. ReadTrees calls done concurrently
// with the result for each source, until done returns an error.
func ReadTrees(ctx context.Context, sources []Source, done func(i int, t *dirtree.Tree, err error) error) error {
	remotes := make([]*Remote, len(sources))
	batcherOf := func(i int) *Batcher { return sources[i].Batcher }
	forEachBatch(len(sources), batcherOf, func(b *Batcher, members []int) { b.open(ctx, sources, members, remotes) })
	readers, readersCtx := errgroup.WithContext(ctx)
	readers.SetLimit(maxConcurrentContents)
	for i, source := range sources {
		readers.Go(func() error {
			if err := readersCtx.Err(); err != nil {
				return err
			}
			tree, err := readSourceTree(ctx, source, remotes[i])
			return done(i, tree, err)
		})
	}
	return readers.Wait()
}

// readSourceTree returns the entries of a source. r is nil unless the source is already open.
func readSourceTree(ctx context.Context, source Source, r *Remote) (_ *dirtree.Tree, err error) {
	if r == nil {
		if r, err = OpenRemote(ctx, source.Version.ManifestSha256, source); err != nil {
			return nil, err
		}
	}
	defer r.window.chunks.Clear() // the windows of many versions would fill the memory
	return dirtree.Read(r)
}

// open sets the remotes of the members whose manifests arrive, and keeps their indexes for ReadChunk.
func (b *Batcher) open(ctx context.Context, sources []Source, members []int, remotes []*Remote) {
	req := &pb.ReadContentRequest{Manifest: true}
	for _, i := range members {
		req.Batch = append(req.Batch, &pb.BatchedRead{Artifact: sources[i].Version})
	}
	texts := make([][]byte, len(members))
	decode := func(position int) *Remote {
		i := members[position]
		if d, err := chunk.DigestFromBytes(sources[i].Version.ManifestSha256); err == nil && remotes[i] == nil {
			if m, err := chunk.DecodeManifest(d, texts[position]); err == nil {
				remotes[i] = &Remote{Source: sources[i], ctx: ctx, manifest: m, next: -1, window: chunkWindow{manifest: m}}
			}
		}
		return remotes[i]
	}
	var decoder chunkDecoder
	for position, part := range b.parts(ctx, req) {
		if texts[position] = append(texts[position], part.GetManifest()...); len(texts[position]) > chunk.MaxManifestBytes {
			break
		}
		if k := part.GetChunk(); k != nil {
			if r := decode(position); r == nil || checkChunkNumber(r.manifest, k) != nil || decoder.write(&r.window, k) != nil {
				break
			}
		}
	}
	for position := range members {
		decode(position)
	}
}

// batchedChunks numbers the chunks of several contents, so that they form one transfer.
type batchedChunks []batchedChunk

type batchedChunk struct {
	content *downloadedContent
	number  int
}

// Chunk implements chunkList.
func (all batchedChunks) Chunk(i int) chunk.Chunk {
	return all[i].content.Manifest().Chunk(all[i].number)
}

// request returns the request for some of the chunks, and the content of each read.
func (all batchedChunks) request(ranges []chunk.Range) (req *pb.ReadContentRequest, contents []*downloadedContent) {
	wanted := map[*downloadedContent][]chunk.Range{}
	for _, r := range ranges {
		for _, k := range all[r.From:r.To] {
			if wanted[k.content] == nil {
				contents = append(contents, k.content)
			}
			wanted[k.content] = chunk.AppendChunk(wanted[k.content], k.number)
		}
	}
	req = &pb.ReadContentRequest{}
	for _, c := range contents {
		req.Batch = append(req.Batch, &pb.BatchedRead{Artifact: c.remote.Version, Chunks: rangesToProto(wanted[c])})
	}
	return req, contents
}

// fetchSmallContents fetches the missing chunks of the contents that have a Batcher and lack little data.
func fetchSmallContents(ctx context.Context, contents []*downloadedContent, progress *progressTracker) {
	batcherOf := func(i int) *Batcher {
		if c := contents[i]; c.remote.Batcher != nil && isSmall(c.Manifest(), c.missingChunks()) {
			return c.remote.Batcher
		}
		return nil
	}
	forEachBatch(len(contents), batcherOf, func(b *Batcher, members []int) {
		var all batchedChunks
		for _, i := range members {
			for _, r := range contents[i].missingChunks() {
				for number := r.From; number < r.To; number++ {
					all = append(all, batchedChunk{contents[i], number})
				}
			}
		}
		_ = b.fetch(ctx, all, progress) // the ordinary reads report a lasting error
	})
}

// fetch is like Source.fetch for the chunks of a batch.
func (b *Batcher) fetch(ctx context.Context, all batchedChunks, progress *progressTracker) error {
	t := &directTransfer{creds: b.Creds, manifest: all, progress: progress}
	t.request = func(_ *directConn, i int) (*pb.ContentChunk, error) {
		return &pb.ContentChunk{Number: int32(all[i].number), Data: all[i].content.remote.Version.ManifestSha256}, nil
	}
	t.handleResponse = func(conn *directConn, i int, k *pb.ContentChunk) error {
		k.Number = int32(all[i].number)
		return conn.decoder.write(all[i].content, k)
	}
	t.throughServer = func(ranges []chunk.Range) error {
		req, contents := all.request(ranges)
		var decoder chunkDecoder
		for position, part := range b.parts(ctx, req) {
			c, k := contents[position], part.GetChunk()
			if checkChunkNumber(c.Manifest(), k) != nil || decoder.write(c, k) != nil {
				return incompleteTransferError()
			}
			progress.recordChunk(c.Manifest().Chunk(int(k.Number)).Size, len(k.Data))
		}
		return nil
	}
	wanted := []chunk.Range{{To: len(all)}}
	if b.Creds != nil && sizeOfRanges(all, wanted) >= minDirectBatchBytes {
		req, _ := all.request(wanted)
		req.Direct = true
		for _, part := range b.parts(ctx, req) { // the offer is valid inside the loop
			t.offer = part.GetOffer()
			return t.run(ctx, wanted)
		}
	}
	return t.run(ctx, wanted)
}
