package chunk

import (
	"errors"
	"io/fs"
	"slices"
	"strings"
)

// Piece is one entry of composed content: a directory, or a file of other content.
type Piece struct {
	Path string      // slash-separated; the first element is the name of the composed content
	Mode fs.FileMode // permission bits only
	From *Manifest   // nil for a directory
	File int         // index in From.Entries
}

// Origin locates a chunk of composed content in the content that it comes from.
type Origin struct {
	Content Digest
	Chunk   int
}

// Compose returns the manifest of content that consists of pieces, and the origin of each of its
// chunks. No data is read.
func Compose(pieces []Piece) (*Manifest, []Origin, error) {
	pieces = slices.SortedFunc(slices.Values(pieces), func(a, b Piece) int { return strings.Compare(a.Path, b.Path) })
	m := &Manifest{}
	var sums []Sum
	var origins []Origin
	for _, p := range pieces {
		if p.From == nil {
			m.Entries = append(m.Entries, Entry{Path: p.Path, Dir: true, Mode: p.Mode})
			continue
		}
		if p.From.version != manifestV3 {
			return nil, nil, errors.New("content in an older format cannot be composed")
		}
		from := p.From.Entries[p.File]
		m.Entries = append(m.Entries, Entry{Path: p.Path, Mode: p.Mode, Size: from.Size, spans: from.spans})
		for r := p.From.chunksOf(p.File); r.From < r.To; r.From++ {
			sums = append(sums, p.From.sums[r.From])
			origins = append(origins, Origin{p.From.digest, r.From})
		}
	}
	return m, origins, m.finalize(sums)
}

// FindFile returns the index in m.Entries of the file with the given path.
func (m *Manifest) FindFile(path string) (file int, found bool) {
	file = m.SearchPath(path)
	return file, file < len(m.Entries) && m.Entries[file].Path == path && !m.Entries[file].Dir
}
