package clienttransfer

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/chunk"
)

// SendContent uploads the chunks of files that the node requests and waits until the node confirms
// that the content is complete on disk. onProgress, if not nil, is called after each chunk. Errors
// from the peer are returned as faults. If creds is nil, all chunks travel through the server.
func SendContent(ctx context.Context, stream grpc.BidiStreamingClient[pb.SendContentInput, pb.SendContentOutput], nodeID string, files *chunk.LocalFiles,
	creds *transport.Credentials, onProgress func(Progress)) (*pb.ContentStat, error) {
	return Upload(ctx, stream, &pb.SendContentStart{NodeId: nodeID}, files, creds, onProgress)
}

// Upload implements SendContent. It completes start, which holds the node or the uploader.
func Upload(ctx context.Context, stream grpc.BidiStreamingClient[pb.SendContentInput, pb.SendContentOutput], start *pb.SendContentStart,
	files *chunk.LocalFiles, creds *transport.Credentials, onProgress func(Progress)) (*pb.ContentStat, error) {
	m := files.Manifest()
	start.Direct = creds != nil
	digest, text := m.Digest(), m.Encode()
	start.ManifestSha256 = digest[:]
	start.ManifestBytes = int64(len(text))
	s := sendStream{stream}
	err := s.send(&pb.SendContentInput{Input: &pb.SendContentInput_Start{Start: start}})
	if err != nil {
		return nil, err
	}
	response, err := s.receive()
	if err != nil {
		return nil, err
	}
	for response.GetManifestWanted() && len(text) > 0 {
		piece := text[:min(len(text), manifestPieceBytes)]
		text = text[len(piece):]
		if err := s.send(&pb.SendContentInput{Input: &pb.SendContentInput_Manifest{Manifest: piece}}); err != nil {
			return nil, err
		}
	}
	if response, err = s.receive(); err != nil {
		return nil, err
	}
	wanted := rangesFromProto(m, response.GetChunksWanted())
	t := &directTransfer{creds: creds, offer: response.GetOffer(), manifest: m, progress: newProgressTracker(m, wanted, onProgress)}
	t.request = func(conn *directConn, i int) (*pb.ContentChunk, error) { return conn.load(m, i, files.ReadChunk) }
	t.throughServer = func(ranges []chunk.Range) error {
		return sendChunks(ctx, m, ranges, files.ReadChunk, t.progress, func(k *pb.ContentChunk) error {
			return s.send(&pb.SendContentInput{Input: &pb.SendContentInput_Chunk{Chunk: k}})
		})
	}
	if err := t.run(ctx, wanted); err != nil {
		return nil, err
	}
	if err := stream.CloseSend(); err != nil {
		return nil, fault.Crossed(err, false)
	}
	if response, err = s.receive(); err != nil {
		return nil, err
	}
	if response.GetWhole() == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the node did not confirm that it received all data")
	}
	return response.GetWhole(), nil
}

type sendStream struct {
	stream grpc.BidiStreamingClient[pb.SendContentInput, pb.SendContentOutput]
}

// send sends m. If the peer has ended the stream, send returns the peer's error instead of io.EOF.
func (s sendStream) send(m *pb.SendContentInput) error {
	err := s.stream.Send(m)
	if errors.Is(err, io.EOF) {
		_, err = s.receive()
	}
	return fault.Crossed(err, false)
}

func (s sendStream) receive() (*pb.SendContentOutput, error) {
	m, err := s.stream.Recv()
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("the node ended the transfer: %w", io.ErrUnexpectedEOF)
	}
	if err != nil {
		return nil, fault.Crossed(err, false)
	}
	return m, nil
}

// ReceiveContent writes an upload from SendContent to store and returns the manifest. start is the
// first message, which the caller has already read. On success, the content is complete and pinned
// once for the caller, and the store has a proof for the uploader.
func ReceiveContent(stream grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput], start *pb.SendContentStart, store *chunk.Store,
	direct *DirectServer) (*chunk.Manifest, error) {
	d, err := chunk.DigestFromBytes(start.GetManifestSha256())
	if err != nil || start.GetManifestBytes() <= 0 || start.GetManifestBytes() > chunk.MaxManifestBytes {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid upload request: the manifest is %d bytes long and its digest is %d bytes long", start.GetManifestBytes(),
			len(start.GetManifestSha256()))
	}
	by := UploaderFromProto(start.GetUploader())
	var m *chunk.Manifest
	if by.CanRead(d) { // for other callers, the response must not reveal what the store has
		m, _ = store.Manifest(d)
	}
	if err = stream.Send(&pb.SendContentOutput{Output: &pb.SendContentOutput_ManifestWanted{ManifestWanted: m == nil}}); err != nil {
		return nil, err
	}
	if m == nil {
		if m, err = receiveManifest(stream, d, start.ManifestBytes); err != nil {
			return nil, err
		}
	}
	upload, err := store.BeginUpload(stream.Context(), m, by)
	if err != nil {
		return nil, err
	}
	defer upload.Close()
	if err := receiveWanted(stream, start, upload, direct); err != nil {
		return nil, err
	}
	if err := upload.Commit(); errors.Is(err, chunk.ErrUploadIncomplete) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the transfer ended before all data was received").Hint("run the same command again to resume the transfer")
	} else if err != nil {
		return nil, err
	}
	return m, store.Pin(d)
}

// receiveWanted requests the chunks that upload wants, and stores chunks until the client ends the stream.
func receiveWanted(stream grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput], start *pb.SendContentStart, upload *chunk.Upload,
	direct *DirectServer) error {
	ctx, fail := context.WithCancelCause(stream.Context())
	defer fail(nil)
	m := upload.Manifest()
	wanted := upload.WantedChunks()
	request := &pb.SendContentOutput{Output: &pb.SendContentOutput_ChunksWanted{ChunksWanted: rangesToProto(wanted)}}
	if start.Direct && sizeOfRanges(m, wanted) >= minDirectBytes {
		offer, withdraw := direct.offerUpload(ctx, upload, fail)
		defer withdraw()
		request.Offer = offer
	}
	if err := stream.Send(request); err != nil {
		return err
	}
	return receiveChunks(ctx, upload, &progressTracker{}, readParts(stream, nil))
}

// UploaderFromProto converts the server's description of the caller.
func UploaderFromProto(from *pb.ContentUploader) chunk.Uploader {
	by := chunk.Uploader{ID: from.GetId(), ReadsAll: from.GetReadsAll(), Readable: map[chunk.Digest]bool{}}
	for _, raw := range from.GetReadable() {
		if d, err := chunk.DigestFromBytes(raw); err == nil {
			by.Readable[d] = true
		}
	}
	return by
}

func receiveManifest(stream grpc.BidiStreamingServer[pb.SendContentInput, pb.SendContentOutput], d chunk.Digest, size int64) (*chunk.Manifest, error) {
	// Grow the buffer as data arrives, so that a false size cannot force a large allocation.
	var text []byte
	for int64(len(text)) < size {
		in, err := stream.Recv()
		if err != nil {
			return nil, err
		}
		if len(in.GetManifest()) == 0 {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the manifest ended after %d of %d bytes", len(text), size)
		}
		text = append(text, in.GetManifest()...)
	}
	return chunk.DecodeManifest(d, text)
}
