package clienttransfer

import (
	"fmt"
	"io"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// This file reads the files of content in order, without storing the content.

// windowChunks is the number of chunks requested at a time. Chunks arrive in any order and are
// buffered in memory until they can be read.
const windowChunks = 8

// ReadPartsFunc reads the given chunks, preceded by the manifest if manifest is true, and calls
// take for each received part.
type ReadPartsFunc func(manifest bool, chunks *pb.ContentRanges, take func(*pb.ContentPart) error) error

// RemoteContent is content on a node. It is not safe for concurrent use.
type RemoteContent struct {
	Manifest *chunk.Manifest

	readParts ReadPartsFunc
	decoder   codec.Decoder
}

// OpenRemote reads the manifest of the content d.
func OpenRemote(d chunk.Digest, readParts ReadPartsFunc) (*RemoteContent, error) {
	var data []byte
	err := readParts(true, &pb.ContentRanges{}, func(part *pb.ContentPart) error {
		if data = append(data, part.GetManifest()...); len(data) > chunk.MaxManifestBytes {
			return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the manifest is larger than %d bytes", chunk.MaxManifestBytes)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	m, err := chunk.DecodeManifest(d, data)
	if err != nil {
		return nil, err
	}
	return &RemoteContent{Manifest: m, readParts: readParts}, nil
}

// FileReader returns a reader for the file with the given index in the manifest.
func (c *RemoteContent) FileReader(file int) io.Reader {
	return &remoteFile{content: c, unrequested: c.Manifest.FileChunks(file)}
}

// readChunks returns the data of consecutive chunks.
func (c *RemoteContent) readChunks(r chunk.Range) ([][]byte, error) {
	chunks := make([][]byte, r.To-r.From)
	err := c.readParts(false, rangesToProto([]chunk.Range{r}), func(part *pb.ContentPart) error {
		k := part.GetChunk()
		i := int(k.GetNumber())
		if k == nil || i < r.From || i >= r.To || k.Codec < 0 || k.Codec > 255 {
			return fmt.Errorf("received chunk %d, which was not requested: %w", i, codec.ErrCorrupt)
		}
		at := c.Manifest.Chunk(i)
		raw := make([]byte, at.Size)
		if err := c.decoder.Decode(raw, codec.Codec(k.Codec), at.DType, k.Data); err != nil {
			return fmt.Errorf("decode chunk %d: %w", i, err)
		}
		if c.Manifest.HasChunkHashes() && !c.Manifest.MatchesChunk(i, raw) {
			return fmt.Errorf("chunk %d has the wrong checksum: %w", i, codec.ErrCorrupt)
		}
		chunks[i-r.From] = raw
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, raw := range chunks {
		if raw == nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the transfer ended before all data was received").Hint("try again")
		}
	}
	return chunks, nil
}

type remoteFile struct {
	content     *RemoteContent
	unrequested chunk.Range
	unread      [][]byte
}

func (f *remoteFile) Read(b []byte) (n int, err error) {
	if len(f.unread) == 0 {
		if f.unrequested.From == f.unrequested.To {
			return 0, io.EOF
		}
		window := chunk.Range{From: f.unrequested.From, To: min(f.unrequested.From+windowChunks, f.unrequested.To)}
		if f.unread, err = f.content.readChunks(window); err != nil {
			return 0, err
		}
		f.unrequested.From = window.To
	}
	n = copy(b, f.unread[0])
	if f.unread[0] = f.unread[0][n:]; len(f.unread[0]) == 0 {
		f.unread = f.unread[1:]
	}
	return n, nil
}
