package chunk

import (
	"archive/tar"
	"bytes"
	"io"
	"io/fs"
	"slices"
	"sort"
)

// tarPaddedSize returns the size of a file's data in a tar archive, including padding but not the
// header.
func tarPaddedSize(size int64) int64 { return (size + tarBlockSize - 1) / tarBlockSize * tarBlockSize }

// VirtualTar is a tar archive of a range of Listing entries. The archive is generated as it is read
// and is never written to disk.
type VirtualTar struct {
	listing *Listing
	size    int64
	members []tarMember
}

// tarMember locates one entry in a VirtualTar: a header followed by any file data.
type tarMember struct {
	offset     int64 // offset of the header in the archive
	entry      int32 // listing index, or -1 for the end-of-archive marker
	headerSize int32 // in bytes
}

// NewVirtualTar lays out an archive of the entries [first, last). The archive starts with the
// directories that enclose entry first.
func (l *Listing) NewVirtualTar(first, last int) (*VirtualTar, error) {
	v := &VirtualTar{listing: l}
	for _, i := range l.withAncestors(first, last) {
		head, err := l.tarHeader(i)
		if err != nil {
			return nil, &UnsupportedFileError{l.DiskPath(i), "cannot be added to a tar archive: " + err.Error(), "rename the file"}
		}
		v.members = append(v.members, tarMember{offset: v.size, entry: int32(i), headerSize: int32(len(head))})
		v.size += int64(len(head)) + tarPaddedSize(l.entries[i].size)
	}
	v.members = append(v.members, tarMember{offset: v.size, entry: -1, headerSize: 2 * tarBlockSize})
	v.size += 2 * tarBlockSize
	return v, nil
}

// withAncestors returns the directories that enclose entry first, followed by the entries [first, last).
func (l *Listing) withAncestors(first, last int) []int {
	var entries []int
	for i := first; i > 0; {
		i = l.ParentIndex(i)
		entries = append(entries, i)
	}
	slices.Reverse(entries)
	for i := first; i < last; i++ {
		entries = append(entries, i)
	}
	return entries
}

// tarHeader returns the encoded tar header of entry i.
func (l *Listing) tarHeader(i int) ([]byte, error) {
	if i < 0 {
		return make([]byte, 2*tarBlockSize), nil // end-of-archive marker
	}
	e := l.EntryAt(i)
	h := &tar.Header{Typeflag: tar.TypeReg, Name: e.Path, Mode: int64(e.Mode.Perm()), Size: e.Size}
	switch {
	case e.Mode.IsDir():
		h.Typeflag, h.Name = tar.TypeDir, e.Path+"/"
	case e.Mode&fs.ModeSymlink != 0:
		h = &tar.Header{Typeflag: tar.TypeSymlink, Name: e.Path, Linkname: e.Link}
	}
	var text bytes.Buffer
	err := tar.NewWriter(&text).WriteHeader(h)
	return text.Bytes(), err
}

// Size returns the size of the archive in bytes.
func (v *VirtualTar) Size() int64 { return v.size }

// ReadAt implements io.ReaderAt by generating headers and reading file data from disk. It returns
// io.EOF at the point where a file has become shorter than listed.
func (v *VirtualTar) ReadAt(b []byte, at int64) (n int, err error) {
	for n < len(b) && at < v.size {
		i := sort.Search(len(v.members), func(i int) bool { return v.members[i].offset > at }) - 1
		p, end := v.members[i], v.size
		if i+1 < len(v.members) {
			end = v.members[i+1].offset
		}
		got, dst := 0, b[n:min(int64(len(b)), int64(n)+end-at)]
		if within := at - p.offset; within < int64(p.headerSize) {
			head, herr := v.listing.tarHeader(int(p.entry))
			if herr != nil {
				return n, herr
			}
			got = copy(dst, head[within:])
		} else if got, err = v.readFileData(int(p.entry), dst, within-int64(p.headerSize)); err != nil {
			return n, err
		}
		n, at = n+got, at+int64(got)
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

// readFileData reads an entry's data starting at offset from. Offsets past the end of the file
// yield the zero padding.
func (v *VirtualTar) readFileData(entry int, dst []byte, from int64) (int, error) {
	size := v.listing.EntryAt(entry).Size
	if from >= size {
		clear(dst)
		return len(dst), nil
	}
	in, err := v.listing.Open(entry)
	if err != nil {
		return 0, err
	}
	defer in.Close()
	n, err := in.ReadAt(dst[:min(int64(len(dst)), size-from)], from)
	if n > 0 && err == io.EOF {
		err = nil
	}
	return n, err
}

// Close does nothing, because a VirtualTar keeps no files open.
func (v *VirtualTar) Close() error { return nil }
