package clienttransfer

import (
	"errors"
	"fmt"
	"io"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
	"llmos/transport/codec"
)

// windowChunks is the number of chunks requested at a time. Chunks arrive in any order and are
// buffered in memory until they can be written.
const windowChunks = 8

// ReadPartsFunc reads the given chunks, preceded by the manifest if manifest is true, and calls
// take for each received part.
type ReadPartsFunc func(manifest bool, chunks *pb.ContentRanges, take func(*pb.ContentPart) error) error

// StreamFile writes single-file content to a writer in order, without storing the content. It calls
// begin with the file's name and size to obtain the writer.
func StreamFile(d chunk.Digest, readParts ReadPartsFunc, begin func(name string, size int64) io.Writer) error {
	p := &fileStreamer{digest: d, openWriter: begin, outOfOrder: map[int][]byte{}}
	for from := 0; p.manifest == nil || p.next < p.manifest.NumChunks(); from = p.next {
		window := rangesToProto([]chunk.Range{{From: from, To: from + windowChunks}})
		if err := readParts(p.manifest == nil, window, p.handlePart); err != nil {
			return err
		}
		if err := p.ensureManifestDecoded(); err != nil {
			return err
		}
		if p.next == from && p.manifest.NumChunks() > 0 {
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the transfer ended before all data was received").Hint("try again")
		}
	}
	return nil
}

// fileStreamer holds the state of a StreamFile call.
type fileStreamer struct {
	digest       chunk.Digest
	openWriter   func(name string, size int64) io.Writer
	manifestData []byte // manifest bytes received so far; nil once decoded
	manifest     *chunk.Manifest
	w            io.Writer
	dec          codec.Decoder
	next         int            // index of the next chunk to write
	outOfOrder   map[int][]byte // decoded chunks waiting for earlier chunks
}

func (s *fileStreamer) handlePart(part *pb.ContentPart) error {
	if text := part.GetManifest(); text != nil && s.manifest == nil {
		if s.manifestData = append(s.manifestData, text...); len(s.manifestData) > chunk.MaxManifestBytes {
			return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the manifest is larger than %d bytes", chunk.MaxManifestBytes)
		}
		return nil
	}
	if err := s.ensureManifestDecoded(); err != nil {
		return err
	}
	k := part.GetChunk()
	i := int(k.GetNumber())
	if k == nil || i < s.next || i >= min(s.next+windowChunks, s.manifest.NumChunks()) || k.Codec < 0 || k.Codec > 255 {
		return fmt.Errorf("received chunk %d, which was not requested: %w", i, codec.ErrCorrupt)
	}
	at := s.manifest.Chunk(i)
	raw := make([]byte, at.Size)
	if err := s.dec.Decode(raw, codec.Codec(k.Codec), at.DType, k.Data); err != nil {
		return fmt.Errorf("decode chunk %d: %w", i, err)
	}
	s.outOfOrder[i] = raw
	for raw := s.outOfOrder[s.next]; raw != nil; raw = s.outOfOrder[s.next] {
		if _, err := s.w.Write(raw); err != nil {
			return err
		}
		delete(s.outOfOrder, s.next)
		s.next++
	}
	return nil
}

// errIsDir means that the content is a directory, not a single file.
var errIsDir = errors.New("the content is a directory")

// ensureManifestDecoded decodes the buffered manifest and opens the writer, unless that is already
// done. The whole manifest arrives before the first chunk.
func (s *fileStreamer) ensureManifestDecoded() error {
	if s.manifest != nil {
		return nil
	}
	m, err := chunk.DecodeManifest(s.digest, s.manifestData)
	if err != nil {
		return err
	}
	if m.Entries[0].Dir {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot download %s as a single file: %w", m.Name(), errIsDir).Hint("to download a directory, use llmos data pull")
	}
	s.manifest, s.manifestData, s.w = m, nil, s.openWriter(m.Name(), m.TotalSize())
	return nil
}
