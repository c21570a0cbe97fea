package logstore

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sort"

	pb "llmos/proto/llmos/v1"
	"llmos/transport/objstore"
)

// readPosition identifies a log and the position at which to start reading.
type readPosition struct {
	Node, Queue, Task string
	Offset            int64
	TailLines         int64 // if positive, start this many lines before the end and ignore Offset
}

// readLog calls send for each stored chunk of a log, starting at from. It returns the next offset
// and whether the log is complete, and does not wait for more output. The error is
// objstore.ErrNotFound if the store has no part of the log.
func (rs *replicaStore) readLog(ctx context.Context, from readPosition, send func(*pb.LogChunk) error) (next int64, ended bool, err error) {
	at := logKeyPrefix(from.Node, from.Queue, from.Task)
	starts, err := rs.listSegmentOffsets(ctx, at)
	if err != nil {
		return 0, false, err
	}
	if len(starts) == 0 {
		return 0, false, objstore.ErrNotFound
	}
	next = from.Offset
	if from.TailLines > 0 {
		if next, err = rs.findTailOffset(ctx, at, starts, from.TailLines); err != nil {
			return 0, false, err
		}
	}
	// The offset is in the last segment that starts at or before it.
	first := sort.Search(len(starts), func(i int) bool { return starts[i] > next })
	for _, start := range starts[max(first-1, 0):] {
		if next, ended, err = rs.streamSegment(ctx, at, start, next, send); err != nil {
			return next, false, err
		}
	}
	return next, ended, nil
}

// streamSegment sends a segment's chunks from offset next on. It returns the new offset and whether
// the log ends in this segment.
func (rs *replicaStore) streamSegment(ctx context.Context, at string, start, next int64, send func(*pb.LogChunk) error) (int64, bool, error) {
	data, err := rs.readSegmentBytes(ctx, at, start)
	if errors.Is(err, objstore.ErrNotFound) {
		return next, false, nil // the segment was just pruned
	}
	if err != nil {
		return next, false, err
	}
	pieces, _ := decodeFrames(data)
	ended := false
	for _, p := range pieces {
		ended = p.End
		if p.Next <= next {
			continue
		}
		chunks, err := decompressChunks(p.Chunks)
		if err != nil {
			return next, false, err
		}
		for _, c := range chunks {
			if old := next - c.Offset; old > 0 {
				old = min(old, int64(len(c.Data)))
				c.Data, c.Offset = c.Data[old:], c.Offset+old
			}
			if len(c.Data) == 0 {
				continue
			}
			if err := send(c); err != nil {
				return next, false, err
			}
			next = c.Offset + int64(len(c.Data))
		}
	}
	return next, ended, nil
}

// findTailOffset returns the offset at which the given number of final lines starts. If the log has
// fewer lines, it returns the first stored offset.
func (rs *replicaStore) findTailOffset(ctx context.Context, at string, starts []int64, lines int64) (int64, error) {
	empty := true // no later segment has output; the last segment may contain only the end marker
	for _, start := range slices.Backward(starts) {
		var lineStarts []int64 // offsets of the lines that start in this segment
		end := start
		if start == 0 {
			lineStarts = append(lineStarts, 0)
		}
		collect := func(c *pb.LogChunk) error {
			for from := 0; ; {
				n := bytes.IndexByte(c.Data[from:], '\n')
				if n < 0 {
					break
				}
				from += n + 1
				lineStarts = append(lineStarts, c.Offset+int64(from))
			}
			end = c.Offset + int64(len(c.Data))
			return nil
		}
		if _, _, err := rs.streamSegment(ctx, at, start, start, collect); err != nil {
			return 0, err
		}
		if n := len(lineStarts); empty && n > 0 && lineStarts[n-1] == end {
			lineStarts = lineStarts[:n-1] // a trailing newline does not start a line
		}
		empty = empty && end == start
		if n := int64(len(lineStarts)); n >= lines {
			return lineStarts[n-lines], nil
		}
		lines -= int64(len(lineStarts))
	}
	return starts[0], nil
}
