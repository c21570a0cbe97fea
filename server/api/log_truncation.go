package api

import (
	"bytes"
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// This file describes the output that was dropped because a task exceeded its log size limit.

// truncationNotice returns the note to send before a chunk that starts after the requested offset.
// Logs are truncated by size, so the retained part usually starts in the middle of a line. If
// requested is 0, the partial line is removed from chunk, unless that would leave chunk empty.
func truncationNotice(chunk *pb.LogChunk, requested int64) *pb.LogChunk {
	if cut, rest, _ := bytes.Cut(chunk.Data, []byte("\n")); requested == 0 && len(rest) > 0 {
		chunk.Data, chunk.Offset = rest, chunk.Offset+int64(len(cut))+1
	}
	return &pb.LogChunk{TaskId: chunk.TaskId, Rank: chunk.Rank, Offset: requested, TimeMs: chunk.TimeMs,
		Note: fmt.Sprintf("%d earlier bytes of output from rank %d are no longer stored; to store more, increase log_max in the job file", chunk.Offset-requested, chunk.Rank)}
}
