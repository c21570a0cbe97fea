package archive

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"

	"go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/snapshotframes"
	pb "llmos/proto/llmos/v1"
)

// magic starts an exported archive. It is followed by one frame per ArchiveSegment and a trailer
// frame with an ArchiveHeader.
const magic = "llmos\x00a\n"

// Export writes the jobs archived up to log index upTo, so the export matches the state at that
// index. Export verifies the archive and omits damaged blocks. No transaction is open during writes
// to w, so a slow writer does not block the archive.
func (a *Archive) Export(w io.Writer, upTo uint64) error {
	if err := a.scrub(); err != nil {
		return fmt.Errorf("cannot verify the job archive: %w", err)
	}
	h, err := a.Header()
	if err != nil {
		return err
	}
	buffered := bufio.NewWriter(w)
	if _, err := buffered.WriteString(magic); err != nil {
		return fmt.Errorf("cannot write the job archive: %w", err)
	}
	out := &snapshotframes.Writer{W: buffered}
	end := &pb.ArchiveHeader{Index: min(h.Index, upTo), NewestMs: h.NewestMs}
	c := &exportCursor{archive: a, sent: map[[sha256.Size]byte]bool{}}
	for {
		s, err := c.nextSegment()
		if err != nil {
			return err
		}
		if s == nil || s.Index > end.Index {
			break
		}
		if err := out.Write(snapshotframes.KindRecord, s); err != nil {
			return err
		}
		end.Next++
	}
	if err := out.Write(snapshotframes.KindTrailer, end); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return fmt.Errorf("cannot write the job archive: %w", err)
	}
	return nil
}

// exportCursor iterates over the intact blocks. A rebuild renumbers the blocks, so the cursor then
// restarts and skips the blocks that it has already returned.
type exportCursor struct {
	archive   *Archive
	db        *bbolt.DB // the file that next and end refer to
	next, end uint64
	entry     uint64                     // log index of the last returned block
	sent      map[[sha256.Size]byte]bool // returned blocks of that log entry
}

// nextSegment returns a copy of the next block, or nil after the last block.
func (c *exportCursor) nextSegment() (*pb.ArchiveSegment, error) {
	for {
		var s *pb.ArchiveSegment
		err := c.archive.view(func(tx *bbolt.Tx) (err error) {
			s, err = c.readSegment(tx)
			return err
		})
		if errors.Is(err, errDamaged) && c.next < c.end { // the repair failed
			c.archive.report(fmt.Errorf("%w; the export omits block %d", err, c.next))
			c.next++
			continue
		}
		if err != nil || s == nil {
			return nil, err
		}
		c.next++
		if s.Index > c.entry {
			c.entry = s.Index
			clear(c.sent)
		}
		if digest := sha256.Sum256(s.Block); s.Index == c.entry && !c.sent[digest] {
			c.sent[digest] = true
			return s, nil
		}
	}
}

func (c *exportCursor) readSegment(tx *bbolt.Tx) (*pb.ArchiveSegment, error) {
	h, _, err := readHeader(tx)
	if err != nil {
		return nil, err
	}
	if c.db != tx.DB() {
		c.db, c.next = tx.DB(), 0
	}
	if c.next, c.end = max(c.next, h.First), h.Next; c.next >= c.end { // retention advances h.First
		return nil, nil
	}
	entry, data, err := storedBlock(tx, c.next)
	if err != nil {
		return nil, err
	}
	if _, err := decodeBlock(data); err != nil {
		return nil, damagef("block %d: %w", c.next, err)
	}
	return &pb.ArchiveSegment{Index: entry, Block: bytes.Clone(data)}, nil
}

// ImportToFile creates an archive at path from the output of Export, including the magic. It calls
// report for each damaged block.
func ImportToFile(path string, r io.Reader, report func(damage error)) error {
	in := bufio.NewReader(r)
	head := make([]byte, len(magic))
	if _, err := io.ReadFull(in, head); err != nil || string(head) != magic {
		return errors.Join(errors.New("the data is not a job archive: unrecognized header"), err)
	}
	a, err := Open(path, DefaultRetention, report)
	if err != nil {
		return err
	}
	if err = a.StageImport(in); err == nil {
		err = a.CommitImport()
	}
	return errors.Join(err, a.Close())
}

// stagedImport holds received blocks in a temporary file.
type stagedImport struct {
	file   *os.File
	blocks []blockRef
}

// StageImport reads the output of Export into a temporary file. r must be positioned after the
// magic. StageImport omits and reports damaged blocks, which earlier releases export.
func (a *Archive) StageImport(r *bufio.Reader) error {
	a.discardImport()
	f, err := os.OpenFile(a.path+receivedSuffix, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err == nil {
		a.staged = &stagedImport{file: f, blocks: []blockRef{}}
		err = a.staged.receive(&snapshotframes.Reader{R: r}, a.report)
	}
	if err != nil {
		a.discardImport()
		return fmt.Errorf("cannot receive the job archive: %w", err)
	}
	return nil
}

func (i *stagedImport) receive(in *snapshotframes.Reader, report func(error)) error {
	for count, offset := uint64(0), int64(0); ; count++ {
		kind, payload, err := in.NextFrame()
		if err != nil {
			return err
		}
		if kind == snapshotframes.KindTrailer {
			end := &pb.ArchiveHeader{}
			if err := proto.Unmarshal(payload, end); err != nil {
				return err
			}
			if count != end.Next {
				return fmt.Errorf("the job archive export has %d blocks, expected %d", count, end.Next)
			}
			limitEntries(i.blocks, end.Index)
			return nil
		}
		s := &pb.ArchiveSegment{}
		if kind != snapshotframes.KindRecord {
			return fmt.Errorf("unknown frame type %q in the job archive export", kind)
		} else if err := proto.Unmarshal(payload, s); err != nil {
			return err
		}
		if _, err := decodeBlock(s.Block); err != nil {
			report(damagef("the import omits block %d: %w", count, err))
			continue
		}
		if _, err := i.file.Write(s.Block); err != nil {
			return err
		}
		i.blocks = append(i.blocks, blockRef{file: i.file, offset: offset, size: int64(len(s.Block)), entry: s.Index})
		offset += int64(len(s.Block))
	}
}

// CommitImport atomically merges the staged blocks into the archive. The archive keeps its own
// blocks, because the sender may have lost some.
func (a *Archive) CommitImport() error {
	if a.staged == nil {
		return errors.New("there is no staged job archive import to commit")
	}
	defer a.discardImport()
	a.writeMu.Lock()
	defer a.writeMu.Unlock()
	if a.closed {
		return os.ErrClosed
	}
	return a.rebuild(a.staged.blocks, nil)
}

// discardImport deletes the staged import, if there is one. Open deletes a file that remains.
func (a *Archive) discardImport() {
	if a.staged != nil {
		_ = a.staged.file.Close()
		_ = os.Remove(a.staged.file.Name())
		a.staged = nil
	}
}
