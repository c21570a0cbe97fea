package image

import (
	"archive/tar"
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"llmos/proto/util/humanize"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
)

// This file reads the archives of layers, and keeps the data of their files in scratch files.

// Limits on all layers of an image together.
const (
	MaxBytes     = 256 << 30 // after decompression
	MaxEntries   = 2_000_000
	maxTextBytes = 512 << 20 // of the names, link targets and attributes
)

const (
	ownSpoolBytes      = 1 << 20 // a file of this size gets its own spool, which the store takes over
	maxAttributesBytes = 32 << 10
	maxLinkBytes       = 4095
	spaceCheckBytes    = 16 << 20
)

// invalidImageError is an error that another attempt would repeat.
type invalidImageError struct{ error }

func invalidImagef(format string, args ...any) error {
	return invalidImageError{fmt.Errorf(format, args...)}
}

// usage counts what the limits apply to.
type usage struct{ bytes, entries, textBytes int64 }

// spooler is safe for concurrent use.
type spooler struct {
	store *chunk.Store
	dir   string

	mu     sync.Mutex
	spools []dirtree.Spool
	used   usage
}

// charge counts an entry before its data is read. own counts the entries of one archive.
func (s *spooler) charge(m *member, own *usage) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if m.Size > MaxBytes-s.used.bytes {
		return invalidImagef("the layers have more than %s of files", humanize.Bytes(MaxBytes))
	}
	for _, u := range []*usage{&s.used, own} {
		u.bytes += m.Size
		u.entries++
		u.textBytes += int64(len(m.Name) + len(m.Link) + len(m.Attributes))
	}
	if s.used.entries > MaxEntries || s.used.textBytes > maxTextBytes {
		return invalidImagef("the layers have more than %d entries, or more than %s of names", MaxEntries, humanize.Bytes(maxTextBytes))
	}
	return nil
}

func (s *spooler) refund(own usage) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used.bytes -= own.bytes
	s.used.entries -= own.entries
	s.used.textBytes -= own.textBytes
}

// spoolWriter appends data to one spool.
type spoolWriter struct {
	spooler *spooler
	index   int32
	file    *os.File
	out     *bufio.Writer
	size    int64
}

func (s *spooler) create() (*spoolWriter, error) {
	s.mu.Lock()
	w := &spoolWriter{spooler: s, index: int32(len(s.spools))}
	name := filepath.Join(s.dir, strconv.Itoa(len(s.spools)))
	s.spools = append(s.spools, dirtree.Spool{Path: name})
	s.mu.Unlock()
	var err error
	w.file, err = os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	w.out = bufio.NewWriterSize(struct{ io.Writer }{w.file}, 256<<10) // hides ReadFrom, which would bypass the buffer
	return w, err
}

// add copies size bytes, and returns their location.
func (w *spoolWriter) add(data io.Reader, size int64) (*dirtree.Entry, error) {
	e := &dirtree.Entry{File: w.index, Offset: w.size, Size: size}
	w.size += size
	if size >= ownSpoolBytes || w.size/spaceCheckBytes != e.Offset/spaceCheckBytes {
		if err := w.spooler.store.MakeRoom(size); err != nil {
			return nil, err
		}
	}
	_, err := io.CopyN(w.out, data, size)
	return e, err
}

func (w *spoolWriter) finish() error {
	w.spooler.mu.Lock()
	w.spooler.spools[w.index].Size = w.size
	w.spooler.mu.Unlock()
	if err := w.out.Flush(); err != nil {
		return err
	}
	return w.file.Close()
}

// addAlone copies data to a spool of its own.
func (s *spooler) addAlone(data io.Reader, size int64) (*dirtree.Entry, error) {
	w, err := s.create()
	if err != nil {
		return nil, err
	}
	defer w.file.Close()
	e, err := w.add(data, size)
	if err != nil {
		return nil, err
	}
	return e, w.finish()
}

// readLayer returns the members of an archive. It reads the stream to its end, at which the digest is verified.
func (s *spooler) readLayer(stream io.Reader) (members []member, err error) {
	var own usage
	defer func() {
		if err != nil {
			s.refund(own)
		}
	}()
	small, err := s.create()
	if err != nil {
		return nil, err
	}
	defer small.file.Close()
	archive := tar.NewReader(stream)
	for {
		h, err := archive.Next()
		if err == io.EOF {
			break
		}
		if errors.Is(err, tar.ErrHeader) {
			return nil, invalidImagef("a layer is not a tar archive")
		} else if err != nil && !errors.Is(err, tar.ErrInsecurePath) {
			return nil, err
		}
		if h.Typeflag == tar.TypeXGlobalHeader {
			continue
		}
		m, err := newMember(h)
		if err == nil {
			err = s.charge(&m, &own)
		}
		if err == nil && m.Size >= ownSpoolBytes {
			m.data, err = s.addAlone(archive, m.Size)
		} else if err == nil && m.Size > 0 {
			m.data, err = small.add(archive, m.Size)
		}
		if err != nil {
			return nil, err
		}
		members = append(members, m)
	}
	const maxPaddingBytes = 1 << 30
	if _, err := io.CopyN(io.Discard, stream, maxPaddingBytes); err == nil {
		return nil, invalidImagef("a layer continues after the end of its archive")
	} else if err != io.EOF {
		return nil, err
	}
	return members, small.finish()
}

func newMember(h *tar.Header) (member, error) {
	m := member{Name: path.Clean("/" + h.Name), Mode: h.FileInfo().Mode() & (fs.ModePerm | fs.ModeSticky)}
	m.Modified = encodeTime(h)
	m.Attributes = encodeAttributes(h.Uid, h.Gid, h.PAXRecords)
	switch h.Typeflag {
	case tar.TypeReg, tar.TypeGNUSparse, tar.TypeCont:
		m.Size = h.Size
	case tar.TypeDir:
		m.Mode |= fs.ModeDir | h.FileInfo().Mode()&(fs.ModeSetuid|fs.ModeSetgid)
	case tar.TypeSymlink:
		m.Mode = fs.ModeSymlink | fs.ModePerm
		m.Link = h.Linkname
	case tar.TypeLink:
		m.IsHardLink = true
		m.Link = path.Clean("/" + h.Linkname)
	default:
		m.Mode = fs.ModeDevice
	}
	hasValidOwner := h.Uid >= 0 && h.Gid >= 0 && max(h.Uid, h.Gid) < 1<<32-1
	hasValidLink := h.Typeflag != tar.TypeSymlink || m.Link != "" && len(m.Link) <= maxLinkBytes && !strings.ContainsRune(m.Link, 0)
	if !hasValidOwner || !hasValidLink || len(m.Attributes) > maxAttributesBytes {
		return m, invalidImagef("%.300q has an invalid owner, link target or extended attribute", m.Name)
	}
	return m, nil
}

// encodeTime replaces a time outside the years 1970 to 2262 with the Unix epoch. Like Docker, it keeps an earlier time of a
// symbolic link.
func encodeTime(h *tar.Header) int64 {
	epoch := time.Unix(0, 0)
	isTooEarly := h.ModTime.Before(epoch) && h.Typeflag != tar.TypeSymlink
	if isTooEarly || h.ModTime.After(time.Unix(0, math.MaxInt64)) {
		return dirtree.EncodeTime(epoch)
	}
	return dirtree.EncodeTime(h.ModTime)
}
