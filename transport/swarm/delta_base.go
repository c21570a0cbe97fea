package swarm

import (
	"cmp"
	"path"
	"strings"

	"llmos/transport/chunk"
)

// deltaBase is an earlier version of the content being transferred, such as the previous
// checkpoint. Both ends of the connection have the complete base, so chunks can be sent as
// differences.
type deltaBase struct {
	*chunk.Content
	baseChunkIndex []int32 // base chunk for each chunk being transferred, or -1
}

// newDeltaBase matches each chunk of m with the chunk of before that has the same path, offset,
// size and type. The content's name is ignored, because the name usually includes the training
// step. In a tree, a new file such as step-200/model is matched with step-100/model.
func newDeltaBase(m *chunk.Manifest, before *chunk.Content) *deltaBase {
	old := before.Manifest()
	b := &deltaBase{Content: before, baseChunkIndex: make([]int32, m.NumChunks())}
	first := map[string]int{} // index of the first chunk, by file path
	for i := range old.NumChunks() {
		if k := old.Chunk(i); k.Offset == 0 {
			first[stripRootName(old.Entries[k.File].Path)] = i
		}
	}
	var predecessors map[string]string
	if m.IsTree() {
		predecessors = latestBySeries(old)
	}
	file, next := -1, old.NumChunks()
	for i := range b.baseChunkIndex {
		k := m.Chunk(i)
		if b.baseChunkIndex[i] = -1; k.File != file {
			file = k.File
			at, ok := first[stripRootName(m.Entries[file].Path)]
			if !ok && predecessors != nil {
				exact, loose := seriesKeys(m.Entries[file].Path)
				at, ok = first[stripRootName(cmp.Or(predecessors[exact], predecessors[loose]))]
			}
			if next = at; !ok {
				next = old.NumChunks()
			}
		}
		for next < old.NumChunks() {
			o := old.Chunk(next)
			if o.Offset == k.Offset && o.Size == k.Size && o.DType == k.DType {
				b.baseChunkIndex[i] = int32(next)
			}
			if o.Offset >= k.Offset || next+1 < old.NumChunks() && old.Chunk(next+1).File != o.File {
				break
			}
			next++
		}
	}
	return b
}

// latestBySeries maps the keys of seriesKeys to the path in m with the highest numbers.
func latestBySeries(m *chunk.Manifest) map[string]string {
	latest := map[string]string{}
	for _, e := range m.Entries {
		if e.Size == 0 {
			continue
		}
		exact, loose := seriesKeys(e.Path)
		for _, key := range []string{exact, loose} {
			if len(e.Path) >= len(latest[key]) { // the entries are sorted, and a longer number is higher
				latest[key] = e.Path
			}
		}
	}
	return latest
}

// seriesKeys returns name without the digits of its directories, and name without any digits.
func seriesKeys(name string) (exact, loose string) {
	dropDigit := func(r rune) rune {
		if '0' <= r && r <= '9' {
			return -1
		}
		return r
	}
	dir, base := path.Split(name)
	return strings.Map(dropDigit, dir) + base, "/" + strings.Map(dropDigit, name)
}

// stripRootName removes the first element, the content's name, from path.
func stripRootName(path string) string {
	_, rest, _ := strings.Cut(path, "/")
	return rest
}

// readBaseChunk reads the base chunk for chunk i, reusing dst. The result is nil if there is no
// base chunk or the base chunk cannot be read.
func (b *deltaBase) readBaseChunk(i int, dst []byte, read func(*chunk.Content, int, []byte) ([]byte, error)) []byte {
	if b == nil || b.baseChunkIndex[i] < 0 {
		return nil
	}
	out, err := read(b.Content, int(b.baseChunkIndex[i]), dst)
	if err != nil {
		return nil
	}
	return out
}

// digestOrZero returns the base's digest, or the zero digest if b is nil.
func (b *deltaBase) digestOrZero() (d chunk.Digest) {
	if b != nil {
		d = b.Manifest().Digest()
	}
	return d
}
