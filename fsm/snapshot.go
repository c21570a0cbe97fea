package fsm

import (
	"bufio"
	"bytes"
	"fmt"
	"hash/crc32"
	"io"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/snapshotframes"
	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
)

// A snapshot consists of snapshotMagic followed by frames: one SnapshotHeader, any number of
// SnapshotRecords and one SnapshotTrailer. No data may follow the trailer.

// snapshotVersion is the format version that WriteSnapshot writes.
const snapshotVersion = StateVersion

const (
	snapshotMagic       = "llmos\x00s\n"
	snapshotBufferBytes = 64 << 10
)

// WriteSnapshot streams a state to w, one record at a time. It can run concurrently with Apply.
func WriteSnapshot(w io.Writer, s *state.State) error {
	sum := crc32.New(snapshotframes.CRCTable)
	buffered := bufio.NewWriterSize(w, snapshotBufferBytes)
	out := &snapshotframes.Writer{W: io.MultiWriter(buffered, sum)}
	hash := s.Hash()
	if _, err := io.WriteString(out.W, snapshotMagic); err != nil {
		return fmt.Errorf("cannot write the snapshot: %w", err)
	}
	// Every server that supports the cluster's state version can read the snapshot.
	header := &pb.SnapshotHeader{Version: snapshotVersion, MinReaderVersion: max(s.StateVersion(), stateversion.FirstRelease), Index: s.Index(),
		TimeMs: s.TimeMS(), StateHash: hash[:]}
	if err := out.Write(snapshotframes.KindHeader, header); err != nil {
		return err
	}
	count := uint64(0)
	for rec := range s.SnapshotRecords() {
		if err := out.Write(snapshotframes.KindRecord, rec); err != nil {
			return err
		}
		count++
	}
	out.W = buffered
	if err := out.Write(snapshotframes.KindTrailer, &pb.SnapshotTrailer{Records: count, Crc32C: sum.Sum32()}); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return fmt.Errorf("cannot write the snapshot: %w", err)
	}
	return nil
}

// ReadSnapshot reads a state written by WriteSnapshot. It detects corruption by verifying the
// framing, the record count, the checksum and the state hash, and rejects data after the trailer.
func ReadSnapshot(r io.Reader) (*state.State, error) {
	return ReadSnapshotWith(r, func(all snapshotframes.RecordSeq) snapshotframes.RecordSeq { return all })
}

// ReadSnapshotWith is like ReadSnapshot, but passes the record sequence through wrap. The wrapper
// can decode records concurrently with building the state.
func ReadSnapshotWith(r io.Reader, wrap func(snapshotframes.RecordSeq) snapshotframes.RecordSeq) (*state.State, error) {
	in := &snapshotframes.Reader{R: bufio.NewReaderSize(r, snapshotBufferBytes)}
	magic, err := in.ReadExactly(len(snapshotMagic))
	if err != nil {
		return nil, fmt.Errorf("cannot read the snapshot: %w", err)
	}
	if string(magic) != snapshotMagic {
		return nil, fmt.Errorf("not an llmos snapshot: the file starts with %q", magic)
	}
	header, err := readSnapshotHeader(in)
	if err != nil {
		return nil, fmt.Errorf("cannot read the snapshot header: %w", err)
	}
	s, err := restoreState(header, wrap(in.Records(new(specCache).decodeRecord)))
	if err != nil {
		return nil, fmt.Errorf("cannot read the snapshot at log index %d: %w", header.Index, err)
	}
	return s, nil
}

func readSnapshotHeader(f *snapshotframes.Reader) (*pb.SnapshotHeader, error) {
	kind, payload, err := f.NextFrame()
	if err != nil {
		return nil, err
	}
	header := &pb.SnapshotHeader{}
	if kind != snapshotframes.KindHeader {
		return nil, fmt.Errorf("unexpected frame kind %q, expected %q", kind, snapshotframes.KindHeader)
	}
	if err := proto.Unmarshal(payload, header); err != nil {
		return nil, err
	}
	if header.MinReaderVersion > snapshotVersion {
		return nil, fmt.Errorf("the snapshot has format %d and requires support for format %d, but this llmos version supports only up to %d: %w",
			header.Version, header.MinReaderVersion, snapshotVersion, ErrOutdated)
	}
	if header.Version == 0 || header.MinReaderVersion == 0 || header.MinReaderVersion > header.Version {
		return nil, fmt.Errorf("invalid snapshot format %d with minimum reader format %d", header.Version, header.MinReaderVersion)
	}
	if header.TimeMs < 0 {
		return nil, fmt.Errorf("invalid snapshot timestamp %d", header.TimeMs)
	}
	return header, nil
}

func restoreState(header *pb.SnapshotHeader, records snapshotframes.RecordSeq) (*state.State, error) {
	restorer, count := state.NewRestorer(), 0
	for rec, err := range records {
		if err != nil {
			return nil, err
		}
		if err := restorer.Add(rec); err != nil {
			return nil, fmt.Errorf("record %d: %w", count, err)
		}
		count++
	}
	s := restorer.Finish(header.Index, header.TimeMs)
	if hash := s.Hash(); !bytes.Equal(hash[:], header.StateHash) {
		return nil, fmt.Errorf("state hash mismatch: the records hash to %x, but the snapshot header has %x", hash, header.StateHash)
	}
	return s, nil
}
