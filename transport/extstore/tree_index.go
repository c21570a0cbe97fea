package extstore

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"io"

	"golang.org/x/sync/errgroup"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/chunk"
)

// This file defines the stored format of the tree layout.

// treeHeader starts an encoded treeIndex. The rest is JSON, compressed with gzip.
const treeHeader = "llmos-tree 1\n"

// maxSharedBytes limits the size of a shared object.
const maxSharedBytes = chunk.MaxManifestBytes

var errInvalidIndex = errors.New("the index does not match the content")

// treeIndex describes how a part is assembled from the shared objects of its run. The manifest is
// assembled too, because a manifest of many small files can be larger than the new files of a version.
type treeIndex struct {
	Objects  []sharedObject `json:"objects"`
	Manifest []extent       `json:"manifest,omitempty"` // the encoded manifest, from decompressed objects
	Chunks   []extent       `json:"chunks,omitempty"`   // all chunks in order; no chunk spans two extents
}

// sharedObject identifies an object in sharedObjectsDir.
type sharedObject struct {
	Name  string `json:"name"`
	Bytes int    `json:"bytes"` // stored size
}

// extent is a range of a shared object.
type extent struct {
	Object int `json:"o"` // index into treeIndex.Objects
	// Skip is the distance from the end of the previous extent in the same object, or else from the start
	// of the object. Unlike an offset, the distance is usually 0 and compresses well.
	Skip  int `json:"s,omitempty"`
	Bytes int `json:"n"`
}

// position is the place of a chunk, or of a piece of a manifest, in a shared object.
type position struct {
	object *sharedObject
	offset int
}

func compress(data []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, _ = w.Write(data) // a bytes.Buffer returns no errors
	_ = w.Close()
	return b.Bytes()
}

func decompress(data []byte) ([]byte, error) {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(io.LimitReader(r, chunk.MaxManifestBytes+1))
	if len(text) > chunk.MaxManifestBytes {
		return nil, errors.New("the decompressed object is too large")
	}
	return text, err
}

func (x *treeIndex) encode() []byte {
	text, _ := json.Marshal(x) // strings and integers always have an encoding
	return append([]byte(treeHeader), compress(text)...)
}

// decodeTreeIndex decodes an untrusted index. Every extent of the result refers to a listed object.
func decodeTreeIndex(data []byte) (*treeIndex, error) {
	data, ok := bytes.CutPrefix(data, []byte(treeHeader))
	if !ok {
		return nil, chunk.ErrCorrupt
	}
	text, err := decompress(data)
	if err != nil {
		return nil, err
	}
	x := &treeIndex{}
	if err := json.Unmarshal(text, x); err != nil {
		return nil, err
	}
	for _, o := range x.Objects {
		if o.Bytes <= 0 || o.Bytes > maxSharedBytes {
			return nil, errInvalidIndex
		}
	}
	for _, extents := range [][]extent{x.Manifest, x.Chunks} {
		ends := make([]int, len(x.Objects))
		for _, e := range extents {
			if e.Object < 0 || e.Object >= len(x.Objects) || e.Bytes <= 0 || e.Bytes > maxSharedBytes {
				return nil, errInvalidIndex
			}
			if e.Skip < -ends[e.Object] || e.Skip > maxSharedBytes-ends[e.Object]-e.Bytes {
				return nil, errInvalidIndex
			}
			ends[e.Object] += e.Skip + e.Bytes
		}
	}
	return x, nil
}

// addExtents returns the extents of consecutive items with the given positions and sizes. It adds the
// objects of the items to the index.
func (x *treeIndex) addExtents(positions []position, sizes []int) (extents []extent) {
	numbers := map[string]int{}
	ends := map[string]int{}
	for i, p := range positions {
		name := p.object.Name
		number, known := numbers[name]
		if !known {
			number = len(x.Objects)
			numbers[name] = number
			x.Objects = append(x.Objects, *p.object)
		}
		skip := p.offset - ends[name]
		ends[name] = p.offset + sizes[i]
		if last := len(extents) - 1; last >= 0 && extents[last].Object == number && skip == 0 {
			extents[last].Bytes += sizes[i]
		} else {
			extents = append(extents, extent{number, skip, sizes[i]})
		}
	}
	return extents
}

// positions is the inverse of addExtents.
func (x *treeIndex) positions(extents []extent, sizes []int) ([]position, error) {
	positions := make([]position, 0, len(sizes))
	ends := make([]int, len(x.Objects))
	for _, e := range extents {
		offset := ends[e.Object] + e.Skip
		end := offset + e.Bytes
		ends[e.Object] = end
		for offset < end && len(positions) < len(sizes) {
			size := sizes[len(positions)]
			positions = append(positions, position{&x.Objects[e.Object], offset})
			offset += size
		}
		if offset != end {
			return nil, errInvalidIndex
		}
	}
	if len(positions) != len(sizes) {
		return nil, errInvalidIndex
	}
	return positions, nil
}

func chunkSizes(m *chunk.Manifest) []int {
	sizes := make([]int, m.NumChunks())
	for i := range sizes {
		sizes[i] = m.Chunk(i).Size
	}
	return sizes
}

// blocks returns the shared objects that contain the chunks of m.
func (x *treeIndex) blocks(m *chunk.Manifest) (blocks []*block, err error) {
	sizes := chunkSizes(m)
	positions, err := x.positions(x.Chunks, sizes)
	if err != nil {
		return nil, err
	}
	byObject := map[*sharedObject]*block{}
	for i, p := range positions {
		if p.offset+sizes[i] > p.object.Bytes {
			return nil, errInvalidIndex
		}
		b := byObject[p.object]
		if b == nil {
			b = &block{name: p.object.Name, bytes: p.object.Bytes}
			byObject[p.object] = b
			blocks = append(blocks, b)
		}
		b.chunks = append(b.chunks, blockChunk{i, p.offset})
	}
	return blocks, nil
}

// assembleManifest returns the encoded manifest of a part in the tree layout. The caller verifies the
// result.
func (s *Store) assembleManifest(ctx context.Context, v *pb.StoredVersion, x *treeIndex) ([]byte, error) {
	type span struct{ from, to, bytes int }
	spans := make([][]span, len(x.Objects))
	ends := make([]int, len(x.Objects))
	size := 0
	for _, e := range x.Manifest {
		from := ends[e.Object] + e.Skip
		ends[e.Object] = from + e.Bytes
		spans[e.Object] = append(spans[e.Object], span{from, size, e.Bytes})
		size += e.Bytes
		if size > chunk.MaxManifestBytes {
			return nil, damagedError(sharedObjectsDir(v)+x.Objects[e.Object].Name, errInvalidIndex)
		}
	}
	text := make([]byte, size)
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(parallelBlocks)
	for i, o := range x.Objects {
		if len(spans[i]) == 0 {
			continue
		}
		reads.Go(func() error {
			name := sharedObjectsDir(v) + o.Name
			data, err := s.get(ctx, name, int64(o.Bytes))
			if err != nil {
				return readError(name, err)
			}
			data, err = decompress(data)
			if err != nil {
				return damagedError(name, err)
			}
			for _, r := range spans[i] {
				if r.from+r.bytes > len(data) {
					return damagedError(name, io.ErrUnexpectedEOF)
				}
				copy(text[r.to:], data[r.from:][:r.bytes])
			}
			return nil
		})
	}
	return text, reads.Wait()
}
