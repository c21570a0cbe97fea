package content

import (
	"encoding/json"
	"io"
	"path"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// This file divides the files of an input among the tasks of a role. The result depends only on the
// files and the number of tasks, so every node computes the same shards without coordination.

// inputFile is one file of an input.
type inputFile struct {
	Path string
	Size int64
}

// safetensorsIndexSuffix is the name suffix of the file that lists the weight files of a sharded
// safetensors model.
const safetensorsIndexSuffix = ".safetensors.index.json"

// findSafetensorsIndex returns the position of the safetensors index in files, or -1 unless there
// is exactly one index.
func findSafetensorsIndex(files []inputFile) int {
	found := -1
	for i, f := range files {
		if !strings.HasSuffix(f.Path, safetensorsIndexSuffix) {
			continue
		}
		if found >= 0 {
			return -1
		}
		found = i
	}
	return found
}

// selectShardFiles divides the regular files among entries, and returns a test for the entries that a task gets.
func selectShardFiles(entries []dirtree.Entry, in *pb.AssignedInput) (isOwn func(*dirtree.Entry) bool, err error) {
	entries = slices.DeleteFunc(slices.Clone(entries), func(e dirtree.Entry) bool { return !e.Mode.IsRegular() })
	files := make([]inputFile, len(entries))
	for i, e := range entries {
		files[i] = inputFile{Path: e.Path, Size: e.Size}
	}
	var index []byte
	if at := findSafetensorsIndex(files); at >= 0 && files[at].Size <= maxSafetensorsIndexBytes {
		if index, err = io.ReadAll(entries[at].Open()); err != nil {
			return nil, err
		}
	}
	isOther := map[string]bool{}
	for i, shard := range assignFilesToShards(files, index, int(in.GetParts())) {
		isOther[files[i].Path] = shard >= 0 && shard != int(in.GetPart())
	}
	return func(e *dirtree.Entry) bool { return !isOther[e.Path] }, nil
}

// assignFilesToShards returns the shard of each file, or -1 for a file that every shard gets. index
// is the content of the safetensors index, if any. Without an index, every file goes to exactly one
// shard. With an index, only the listed weight files are divided, in order, so that a shard has
// consecutive layers. Other files, such as the configuration and vocabulary, go to every shard.
func assignFilesToShards(files []inputFile, index []byte, parts int) []int {
	shardOf := make([]int, len(files))
	listed := indexedWeightFiles(files, index)
	var divided []int
	total := int64(0)
	for i, f := range files {
		shardOf[i] = -1
		if listed == nil || listed[f.Path] {
			divided = append(divided, i)
			total += f.Size
		}
	}
	divider := shardDivider{parts: parts, bytesLeft: total, filesLeft: len(divided)}
	for _, i := range divided {
		shardOf[i] = divider.next(files[i].Size)
	}
	return shardOf
}

// shardDivider divides a sequence of files into consecutive shards of similar size.
type shardDivider struct {
	parts     int
	bytesLeft int64 // in the current shard and the later ones
	filesLeft int

	part       int // the current shard
	shardBytes int64
}

// next returns the shard of the next file.
func (d *shardDivider) next(size int64) int {
	// Start the next shard if the current shard is closer to its target size without this file,
	// or if the remaining files are needed to give every shard at least one.
	share := d.bytesLeft / int64(d.parts-d.part)
	isFull := d.shardBytes+size-share > share-d.shardBytes || d.filesLeft < d.parts-d.part
	if d.part+1 < d.parts && d.shardBytes > 0 && isFull {
		d.bytesLeft -= d.shardBytes
		d.part++
		d.shardBytes = 0
	}
	d.filesLeft--
	d.shardBytes += max(size, 1) // count an empty file, so that the shard is not considered empty
	return d.part
}

// partRange is the range of a part's files that belongs to one shard.
type partRange struct {
	part     *pb.ArrayOutputPart
	from, to int64
}

// contains reports whether the range has one of the part's regular files. The part's count also includes links.
func (r partRange) contains(file, files int) bool {
	at := int64(file) * int64(r.part.Files) / int64(files)
	return r.from <= at && at < r.to
}

// shardOfParts returns the files of one shard of an array's output. It needs no manifest, because it
// takes all files of a part to have the same size.
func shardOfParts(parts []*pb.ArrayOutputPart, shard, shards int) (ranges []partRange) {
	divider := shardDivider{parts: shards}
	for _, part := range parts {
		divider.bytesLeft += part.SizeBytes
		divider.filesLeft += int(part.Files)
	}
	for _, part := range parts {
		r := partRange{part: part}
		for file := range int64(part.Files) {
			switch own := divider.next(part.SizeBytes / int64(part.Files)); {
			case own < shard:
				r.from = file + 1
			case own == shard:
				r.to = file + 1
			}
		}
		if r.from < r.to {
			ranges = append(ranges, r)
		}
	}
	return ranges
}

// indexedWeightFiles returns the paths of the files that the index lists, or nil if none of them
// exists.
func indexedWeightFiles(files []inputFile, index []byte) map[string]bool {
	at := findSafetensorsIndex(files)
	var read struct {
		WeightMap map[string]string `json:"weight_map"`
	}
	if at < 0 || json.Unmarshal(index, &read) != nil {
		return nil
	}
	present := map[string]bool{}
	for _, f := range files {
		present[f.Path] = true
	}
	listed := map[string]bool{}
	for _, name := range read.WeightMap { // unordered: the result is a set
		if p := path.Join(path.Dir(files[at].Path), name); present[p] {
			listed[p] = true
		}
	}
	if len(listed) == 0 {
		return nil
	}
	return listed
}
