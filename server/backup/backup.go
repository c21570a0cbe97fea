package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"strings"
	"time"

	"github.com/klauspost/compress/zstd"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	magic              = "llmos backup 1\n"
	magicPrefix        = "llmos backup "
	pieceBytes         = 1 << 20
	maxZstdWindowBytes = 64 << 20 // limits the memory that a file can demand for decompression
	maxSmallPartBytes  = 1 << 20  // limit for parts that are read into memory
)

// Names of the parts that every backup has.
const (
	partMetadata = "about.json"
	partState    = "state"
	partKeys     = "keys.age"
)

// ServerRecord identifies a server that was a member when the backup was taken.
type ServerRecord struct {
	ID   string `json:"id"`
	Addr string `json:"addr"`
}

// Metadata identifies the cluster and the time of a backup. It is stored unencrypted.
type Metadata struct {
	ClusterID     string            `json:"cluster_id"`
	Name          string            `json:"name"`
	Generation    compat.Generation `json:"generation"`
	Index         uint64            `json:"index"`
	TimeMS        int64             `json:"time_ms"`
	BinaryVersion string            `json:"program"`
	RecoveryKey   uint32            `json:"recovery_key"` // number of the recovery key that decrypts partKeys
	Servers       []ServerRecord    `json:"servers"`
}

// Part is a named section of a backup.
type Part struct {
	Name  string
	Write func(io.Writer) error
}

// Contents holds the data to write to a backup.
type Contents struct {
	State         *state.State
	BinaryVersion string
	Servers       []ServerRecord
	Keys          ClusterKeys
	ExtraParts    []Part
}

// Write writes a backup file.
func (c Contents) Write(w io.Writer) error {
	cluster := c.State.Cluster()
	if cluster == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "this server has not received the cluster state yet").Hint("try again in a moment")
	}
	meta := Metadata{ClusterID: cluster.ClusterId, Name: cluster.Name, Generation: compat.ClusterGeneration(cluster), Index: c.State.Index(),
		TimeMS: c.State.TimeMS(), BinaryVersion: c.BinaryVersion, RecoveryKey: cluster.RecoveryKey, Servers: c.Servers}
	out, err := newFileWriter(w)
	if err != nil {
		return err
	}
	parts := []Part{
		{partMetadata, func(w io.Writer) error { return json.NewEncoder(w).Encode(meta) }},
		{partKeys, func(w io.Writer) error { return c.Keys.writeEncrypted(w, meta.RecoveryKey) }},
		{partState, func(w io.Writer) error { return fsm.WriteSnapshot(w, c.State) }},
	}
	for _, p := range append(parts, c.ExtraParts...) {
		if err := out.writePart(p, time.UnixMilli(meta.TimeMS)); err != nil {
			return fmt.Errorf("cannot write %s to the backup: %w", p.Name, err)
		}
	}
	return out.close()
}

type fileWriter struct {
	dst      io.Writer
	checksum hash.Hash
	zstd     *zstd.Encoder
	tar      *tar.Writer
}

func newFileWriter(w io.Writer) (*fileWriter, error) {
	sum := sha256.New()
	out := io.MultiWriter(w, sum)
	if _, err := io.WriteString(out, magic); err != nil {
		return nil, err
	}
	z, err := zstd.NewWriter(out, zstd.WithEncoderConcurrency(1), zstd.WithEncoderLevel(zstd.SpeedFastest))
	if err != nil {
		return nil, err
	}
	return &fileWriter{dst: w, checksum: sum, zstd: z, tar: tar.NewWriter(z)}, nil
}

func (w *fileWriter) writePart(p Part, at time.Time) error {
	pieces := &pieceWriter{out: w.tar, name: p.Name, modTime: at}
	buffered := bufio.NewWriterSize(pieces, pieceBytes)
	if err := p.Write(buffered); err != nil {
		return err
	}
	return buffered.Flush()
}

func (w *fileWriter) close() error {
	if err := errors.Join(w.tar.Close(), w.zstd.Close()); err != nil {
		return err
	}
	_, err := w.dst.Write(w.checksum.Sum(nil))
	return err
}

// pieceWriter stores each write as one or more tar entries of at most pieceBytes.
type pieceWriter struct {
	out     *tar.Writer
	name    string
	modTime time.Time
	n       int
}

// Write adds b to the tar archive as one or more pieces.
func (p *pieceWriter) Write(b []byte) (int, error) {
	for rest := b; len(rest) > 0; p.n++ {
		piece := rest[:min(len(rest), pieceBytes)]
		rest = rest[len(piece):]
		if err := p.out.WriteHeader(&tar.Header{Name: fmt.Sprintf("%s/%06d", p.name, p.n), Mode: 0o600, Size: int64(len(piece)), ModTime: p.modTime, Typeflag: tar.TypeReg}); err != nil {
			return 0, err
		}
		if _, err := p.out.Write(piece); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// File is a backup file with a verified checksum.
type File struct {
	Metadata Metadata
	path     string
	size     int64 // bytes between the magic and the checksum
}

// Open verifies the checksum of a backup file and reads the metadata.
func Open(path string) (*File, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "cannot read the backup %s: %w", path, err)
	}
	defer f.Close()
	size, err := verifyFile(f)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "%s is not a valid backup: %w", path, err).
			Hint("use another backup; each server stores automatic backups in the backups subdirectory of its data directory")
	}
	out := &File{path: path, size: size}
	text, err := out.readSmallPart(partMetadata)
	if err == nil {
		err = json.Unmarshal(text, &out.Metadata)
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the cluster metadata in backup %s: %w", path, err)
	}
	return out, nil
}

func verifyFile(f *os.File) (size int64, err error) {
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	sum := sha256.New()
	size = info.Size() - int64(len(magic)) - int64(sum.Size())
	head := make([]byte, len(magic))
	if _, err := io.ReadFull(f, head); err != nil || size < 0 {
		return 0, errors.New("the file is too short")
	}
	if !bytes.Equal(head, []byte(magic)) {
		if bytes.HasPrefix(head, []byte(magicPrefix)) {
			return 0, errors.New("the file was written by a newer llmos version")
		}
		return 0, errors.New("the file does not start with the llmos backup header")
	}
	sum.Write(head)
	if _, err := io.CopyN(sum, f, size); err != nil {
		return 0, err
	}
	want, err := io.ReadAll(io.LimitReader(f, int64(sum.Size())+1))
	if err == nil && !bytes.Equal(want, sum.Sum(nil)) {
		err = errors.New("checksum mismatch: the file was truncated or modified")
	}
	return size, err
}

// ErrNoPart indicates that a backup does not contain the requested part.
var ErrNoPart = errors.New("not found in the backup")

// ReadPart calls read with the content of the named part. If the part is missing, the error wraps
// ErrNoPart.
func (f *File) ReadPart(name string, read func(io.Reader) error) error {
	file, err := os.Open(f.path)
	if err != nil {
		return err
	}
	defer file.Close()
	z, err := zstd.NewReader(io.NewSectionReader(file, int64(len(magic)), f.size), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxZstdWindowBytes))
	if err != nil {
		return err
	}
	defer z.Close()
	in := &pieceReader{tar: tar.NewReader(z), prefix: name + "/"}
	if err := in.nextPiece(); errors.Is(err, io.EOF) {
		return fmt.Errorf("%s: %w", name, ErrNoPart)
	} else if err != nil {
		return err
	}
	return read(in)
}

func (f *File) readSmallPart(name string) (text []byte, err error) {
	err = f.ReadPart(name, func(r io.Reader) (err error) {
		text, err = io.ReadAll(io.LimitReader(r, maxSmallPartBytes+1))
		if err == nil && len(text) > maxSmallPartBytes {
			err = fmt.Errorf("%s is larger than the limit of %d bytes", name, maxSmallPartBytes)
		}
		return err
	})
	return text, err
}

// ReadState reads the cluster state from the backup.
func (f *File) ReadState() (s *state.State, err error) {
	err = f.ReadPart(partState, func(r io.Reader) (err error) { s, err = fsm.ReadSnapshot(r); return err })
	if errors.Is(err, fsm.ErrOutdated) {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_OUTDATED, "backup %s was written by a newer llmos version: %w", f.path, err).Hint("use llmos %s or later", f.Metadata.BinaryVersion)
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the cluster state in backup %s: %w", f.path, err)
	}
	return s, nil
}

// pieceReader concatenates the pieces of one part.
type pieceReader struct {
	tar    *tar.Reader
	prefix string
}

// nextPiece advances to the next piece of the part. It returns io.EOF after the last piece.
func (p *pieceReader) nextPiece() error {
	for {
		h, err := p.tar.Next()
		if err != nil || strings.HasPrefix(h.Name, p.prefix) {
			return err
		}
	}
}

// Read implements io.Reader across piece boundaries.
func (p *pieceReader) Read(b []byte) (int, error) {
	for {
		n, err := p.tar.Read(b)
		if n > 0 || !errors.Is(err, io.EOF) {
			if errors.Is(err, io.EOF) {
				err = nil
			}
			return n, err
		}
		if err := p.nextPiece(); err != nil {
			return 0, err
		}
	}
}
