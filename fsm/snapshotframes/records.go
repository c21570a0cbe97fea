package snapshotframes

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"iter"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// RecordSeq is a sequence of decoded snapshot records. The sequence ends after the first error.
type RecordSeq = iter.Seq2[*pb.SnapshotRecord, error]

// DecodeFunc decodes the payload of a record frame.
type DecodeFunc func(payload []byte) (*pb.SnapshotRecord, error)

// Records iterates over the records that follow the header. The sequence ends without an error only
// if the trailer matches the record count and the checksum.
func (r *Reader) Records(decode DecodeFunc) RecordSeq {
	return func(yield func(*pb.SnapshotRecord, error) bool) {
		for count := uint64(0); ; count++ {
			rec, err := r.readRecord(count, decode)
			if err != nil {
				yield(nil, err)
			}
			if rec == nil || !yield(rec, nil) {
				return
			}
		}
	}
}

// readRecord reads the next record; count is the number of records already read. It returns nil,
// nil at a valid trailer.
func (r *Reader) readRecord(count uint64, decode DecodeFunc) (*pb.SnapshotRecord, error) {
	sum := r.Checksum
	kind, payload, err := r.NextFrame()
	switch {
	case err != nil:
		return nil, err
	case kind == KindTrailer:
		return nil, r.verifyTrailer(payload, count, sum)
	case kind != KindRecord:
		return nil, fmt.Errorf("unknown snapshot frame kind %q", kind)
	}
	rec, err := decode(payload)
	if err != nil {
		return nil, fmt.Errorf("record %d: %w", count, err)
	}
	return rec, nil
}

func (r *Reader) verifyTrailer(payload []byte, count uint64, sum uint32) error {
	trailer := &pb.SnapshotTrailer{}
	if err := proto.Unmarshal(payload, trailer); err != nil {
		return fmt.Errorf("cannot decode the snapshot trailer: %w", err)
	}
	if again, err := marshalOptions.Marshal(trailer); err != nil || !bytes.Equal(again, payload) {
		// The checksum does not cover the trailer.
		return errors.New("the snapshot trailer is corrupt")
	}
	if trailer.Crc32C != sum {
		return fmt.Errorf("checksum mismatch: computed %08x, but the snapshot trailer has %08x", sum, trailer.Crc32C)
	}
	if trailer.Records != count {
		return fmt.Errorf("the snapshot has %d records, but its trailer lists %d", count, trailer.Records)
	}
	if _, err := r.R.ReadByte(); err == nil {
		return errors.New("unexpected data after the snapshot trailer")
	} else if !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}
