package dirtree

import (
	"archive/tar"
	"io"
)

// WriteTar writes the tree as one ordinary tar archive.
func (t *Tree) WriteTar(out io.Writer) error {
	archive := tar.NewWriter(out)
	firstLinks := map[string]string{}
	var reader Reader
	for _, e := range t.Entries {
		h := &tar.Header{Name: joinPath(t.Name, e.Path), Mode: unixMode(e.Mode), ModTime: e.ModTime(), Format: tar.FormatPAX}
		switch {
		case e.Mode.IsDir():
			h.Typeflag = tar.TypeDir
		case e.IsSymlink():
			h.Typeflag = tar.TypeSymlink
			h.Linkname = e.Link
		case !e.Mode.IsRegular():
			continue
		case e.Link != "" && firstLinks[e.Link] != "":
			h.Typeflag = tar.TypeLink
			h.Linkname = firstLinks[e.Link]
		default:
			h.Size = e.Size
			firstLinks[e.Link] = h.Name
		}
		if err := archive.WriteHeader(h); err != nil {
			return err
		}
		if _, err := io.CopyN(archive, reader.Open(&e), h.Size); err != nil {
			return err
		}
	}
	return archive.Close()
}
