package dirarchive

import (
	"archive/tar"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"llmos/transport/chunk"
)

// This file reads the entries of an archive.

// ErrInvalid marks an archive that Walk cannot have produced.
var ErrInvalid = errors.New("invalid archive")

// A Source provides the pieces of an archive. Read has up to two pieces open at a time.
type Source struct {
	Sizes map[string]int64 // by the name of the piece
	Open  func(name string) (io.ReadCloser, error)
}

// ContentSource returns the archive that m lists. open reads the file with the given index in m.
func ContentSource(m *chunk.Manifest, open func(file int) io.Reader) Source {
	src := Source{Sizes: map[string]int64{}}
	files := map[string]int{}
	for i, e := range m.Entries {
		if !e.Dir {
			src.Sizes[path.Base(e.Path)] = e.Size
			files[path.Base(e.Path)] = i
		}
	}
	src.Open = func(name string) (io.ReadCloser, error) { return io.NopCloser(open(files[name])), nil }
	return src
}

// DirSource returns the archive that WriteDir has written into dir.
func DirSource(dir *os.Root) (Source, error) {
	src := Source{Sizes: map[string]int64{}, Open: func(name string) (io.ReadCloser, error) { return dir.Open(name) }}
	entries, err := fs.ReadDir(dir.FS(), ".")
	if err != nil {
		return src, err
	}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			return src, err
		}
		if info.Mode().IsRegular() {
			src.Sizes[e.Name()] = info.Size()
		}
	}
	return src, nil
}

// Read calls visit for each entry below the directory within, parents first. The names in a header are
// relative to within, which may be empty. The entries have no more data than the archive.
func Read(src Source, within string, visit func(h *tar.Header, data io.Reader) error) error {
	r := &reader{Source: src, within: within, visit: visit, unread: maps.Clone(src.Sizes)}
	for _, name := range src.packs() {
		if err := r.readPack(name); err != nil {
			return err
		}
	}
	return nil
}

// ReadTopEntry returns the first limit bytes of an entry in the top directory of an archive. It reads the packs
// from the last to the first, so a name that sorts late costs one pack.
func ReadTopEntry(src Source, name string, limit int64) (data []byte, found bool, err error) {
	hasPassedName := false
	r := &reader{Source: src, unread: maps.Clone(src.Sizes)}
	r.visit = func(h *tar.Header, in io.Reader) (err error) {
		top, _, _ := strings.Cut(h.Name, "/")
		found = found || top == name
		hasPassedName = hasPassedName || top <= name
		if h.Name == name {
			data, err = io.ReadAll(io.LimitReader(in, limit))
		}
		return err
	}
	for _, pack := range slices.Backward(src.packs()) {
		if err := r.readPack(pack); err != nil || hasPassedName {
			return data, found, err
		}
	}
	return nil, false, nil
}

// packs returns the names of the packs in the order of their entries.
func (src Source) packs() []string {
	names := slices.Sorted(maps.Keys(src.Sizes))
	return slices.DeleteFunc(names, func(name string) bool { return !IsPack(name) })
}

type reader struct {
	Source
	within string
	visit  func(*tar.Header, io.Reader) error
	unread map[string]int64 // bytes of each piece that no entry has claimed yet
}

func (r *reader) readPack(name string) error {
	in, err := r.Open(name)
	if err != nil {
		return err
	}
	defer in.Close()
	pack := tar.NewReader(in)
	for {
		h, err := pack.Next()
		if err == io.EOF {
			return nil
		}
		if errors.Is(err, tar.ErrHeader) {
			return fmt.Errorf("%w: %s is no tar file", ErrInvalid, name)
		}
		if err != nil {
			return err
		}
		if r.unread[name] -= h.Size; r.unread[name] < 0 {
			return fmt.Errorf("%w: %q is larger than its pack", ErrInvalid, h.Name)
		}
		if err := r.readEntry(h, pack); err != nil {
			return err
		}
	}
}

func (r *reader) readEntry(h *tar.Header, data io.Reader) error {
	if !isCleanPath(h.Name) || h.Typeflag == tar.TypeLink && !isCleanPath(h.Linkname) {
		return fmt.Errorf("%w: %q leads outside the directory", ErrInvalid, h.Name)
	}
	if r.within != "" {
		var isWithin bool
		if h.Name, isWithin = strings.CutPrefix(h.Name, r.within+"/"); !isWithin {
			return nil
		}
		if h.Typeflag == tar.TypeLink {
			h.Linkname = strings.TrimPrefix(h.Linkname, r.within+"/")
		}
	}
	piece, isLarge := h.PAXRecords[dataRecord]
	if !isLarge {
		return r.visit(h, data)
	}
	size, exists := r.unread[piece]
	if !exists || !strings.HasSuffix(piece, dataSuffix) {
		return fmt.Errorf("%w: the data of %q is missing", ErrInvalid, h.Name)
	}
	delete(r.unread, piece)
	in, err := r.Open(piece)
	if err != nil {
		return err
	}
	defer in.Close()
	h.Size = size
	return r.visit(h, in)
}

// isCleanPath is like fs.ValidPath, but accepts names that are not UTF-8.
func isCleanPath(name string) bool {
	return name == path.Clean(name) && name != "." && name != ".." && !path.IsAbs(name) && !strings.HasPrefix(name, "../")
}

// WriteTar writes the entries below within as one ordinary tar archive, in a directory named top.
func WriteTar(out io.Writer, src Source, within, top string) error {
	archive := tar.NewWriter(out)
	if err := archive.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: top, Mode: 0o700}); err != nil {
		return err
	}
	err := Read(src, within, func(h *tar.Header, data io.Reader) error {
		plain := &tar.Header{Typeflag: h.Typeflag, Name: path.Join(top, h.Name), Mode: h.Mode & 0o777, Size: h.Size, ModTime: h.ModTime}
		switch h.Typeflag {
		case tar.TypeLink:
			plain.Linkname = path.Join(top, h.Linkname)
		case tar.TypeSymlink:
			plain.Linkname = h.Linkname
		case tar.TypeReg, tar.TypeDir:
		default:
			return nil
		}
		if err := archive.WriteHeader(plain); err != nil {
			return err
		}
		_, err := io.Copy(archive, data)
		return err
	})
	if err != nil {
		return err
	}
	return archive.Close()
}
