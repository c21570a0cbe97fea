package api

import (
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestTruncatedLogReportsMissingBytes(t *testing.T) {
	for _, c := range []struct {
		name, kept, shown, missing string
		asked                      int64
	}{
		{name: "the beginning is gone", kept: "ep 41\nstep 42\n", shown: "step 42\n", missing: "106 earlier bytes of output from rank 3 "},
		{name: "the last line is all there is", kept: "ep 41\n", shown: "ep 41\n", missing: "100 earlier bytes "},
		{name: "a line without an end", kept: "\r97 %\r98 %", shown: "\r97 %\r98 %", missing: "100 earlier bytes "},
		{name: "a reader that fell behind needs the end of its line", asked: 60, kept: "ep 41\nstep 42\n", shown: "ep 41\nstep 42\n", missing: "40 earlier bytes "},
	} {
		chunk := &pb.LogChunk{Rank: 3, Offset: 100, Data: []byte(c.kept)}
		note := truncationNotice(chunk, c.asked)
		if string(chunk.Data) != c.shown || !strings.HasPrefix(note.Note, c.missing) || note.Offset != c.asked {
			t.Errorf("%s: truncationNotice() left the data %q and the note %q at offset %d, want %q and %q at %d",
				c.name, chunk.Data, note.Note, note.Offset, c.shown, c.missing, c.asked)
		}
		if end := chunk.Offset + int64(len(chunk.Data)); end != 100+int64(len(c.kept)) {
			t.Errorf("%s: the chunk ends at offset %d, want %d", c.name, end, 100+len(c.kept))
		}
	}
}
