package logview

import (
	"bytes"
	"encoding/json"
	"io"
	"strconv"
	"strings"
	"time"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// cursorInterval is the minimum time between two cursors in JSON output.
const cursorInterval = time.Second

// jsonRecord is one line of `llmos logs -o json` output. It holds a task's log line, a note or a
// cursor.
type jsonRecord struct {
	Time    string `json:"time,omitempty"` // when the line ended, by the node's clock
	Attempt uint64 `json:"attempt,omitempty"`
	Rank    *int32 `json:"rank,omitempty"`
	Stream  string `json:"stream,omitempty"` // "stdout" or "stderr"
	Text    string `json:"text,omitempty"`
	Note    string `json:"note,omitempty"`   // a message from llmos, not from the task
	Cursor  string `json:"cursor,omitempty"` // position after all preceding records
}

// JSONPrinter writes a log as JSON lines, without interpreting control characters. A cursor has the
// form <attempt>.<offset of rank 0>.<offset of rank 1>...
type JSONPrinter struct {
	Filter string // print only lines that contain this; set before the first Print

	sinceMS      int64 // print only lines written at or after this time
	out          io.Writer
	now          func() time.Time
	epoch        uint64
	offsets      []int64
	partial      map[streamKey][]byte // unterminated line of each stream
	order        []streamKey          // keys of partial, in order of first appearance
	lastCursorAt time.Time            // when the last cursor was printed
	lastCursor   string               // the last cursor printed
	lastMS       int64                // timestamp of the latest chunk
}

// NewJSONPrinter returns a printer for the log requested by from. Call Close at the end of the log.
func NewJSONPrinter(out io.Writer, now func() time.Time, from *pb.ReadLogsRequest) *JSONPrinter {
	return &JSONPrinter{out: out, sinceMS: from.SinceMs, now: now, epoch: from.Epoch, offsets: append([]int64(nil), from.Offsets...), partial: map[streamKey][]byte{}, lastCursorAt: now()}
}

// Print writes the complete lines of a log chunk and buffers the rest.
func (p *JSONPrinter) Print(_ string, c *pb.LogChunk) error {
	if c.Note != "" {
		return p.writeRecord(jsonRecord{Note: c.Note})
	}
	p.advanceOffsets(c)
	k := streamKey{rank: c.Rank, stderr: c.Stderr}
	partial, known := p.partial[k]
	if !known {
		p.order = append(p.order, k)
	}
	text := append(partial, c.Data...)
	for {
		end := bytes.IndexByte(text, '\n') + 1
		if end == 0 && len(text) >= maxLineLength {
			end = len(text)
		}
		if end == 0 {
			break
		}
		if err := p.printLine(k, text[:end]); err != nil {
			return err
		}
		text = text[end:]
	}
	p.partial[k] = bytes.Clone(text)
	if c.End {
		return p.Close()
	}
	for _, text := range p.partial { // print no cursor while any line is incomplete; map order is irrelevant
		if len(text) > 0 {
			return nil
		}
	}
	return p.maybePrintCursor(false)
}

// Close prints any unterminated lines and the final cursor.
func (p *JSONPrinter) Close() error {
	for _, k := range p.order {
		if text := p.partial[k]; len(text) > 0 {
			p.partial[k] = nil
			if err := p.printLine(k, text); err != nil {
				return err
			}
		}
	}
	return p.maybePrintCursor(true)
}

// advanceOffsets moves the cursor past c. A new attempt resets all offsets.
func (p *JSONPrinter) advanceOffsets(c *pb.LogChunk) {
	p.lastMS = c.TimeMs
	if epoch := client.TaskEpoch(c.TaskId); epoch > p.epoch {
		if p.epoch > 0 {
			p.offsets = p.offsets[:0]
		}
		p.epoch = epoch
	}
	for len(p.offsets) <= int(c.Rank) {
		p.offsets = append(p.offsets, 0)
	}
	p.offsets[c.Rank] = max(p.offsets[c.Rank], c.Offset+int64(len(c.Data)))
}

func (p *JSONPrinter) printLine(k streamKey, text []byte) error {
	if !bytes.Contains(text, []byte(p.Filter)) || p.lastMS > 0 && p.lastMS < p.sinceMS {
		return nil
	}
	l := jsonRecord{Attempt: p.epoch, Rank: &k.rank, Stream: "stdout", Text: strings.TrimSuffix(string(text), "\n")}
	if k.stderr {
		l.Stream = "stderr"
	}
	if p.lastMS > 0 {
		l.Time = time.UnixMilli(p.lastMS).UTC().Format("2006-01-02T15:04:05.000Z07:00")
	}
	return p.writeRecord(l)
}

func (p *JSONPrinter) writeRecord(l jsonRecord) error {
	data, err := json.Marshal(l)
	if err == nil {
		_, err = p.out.Write(append(data, '\n'))
	}
	return err
}

// maybePrintCursor prints the cursor if it has changed and either cursorInterval has elapsed or end
// is set.
func (p *JSONPrinter) maybePrintCursor(end bool) error {
	if p.epoch == 0 || !end && p.now().Sub(p.lastCursorAt) < cursorInterval {
		return nil
	}
	text := strconv.FormatUint(p.epoch, 10)
	for _, n := range p.offsets {
		text += "." + strconv.FormatInt(n, 10)
	}
	if text == p.lastCursor {
		return nil
	}
	p.lastCursorAt, p.lastCursor = p.now(), text
	return p.writeRecord(jsonRecord{Cursor: text})
}

// ParseCursor parses a cursor and sets req to resume reading at that position. An empty cursor
// leaves req unchanged.
func ParseCursor(text string, req *pb.ReadLogsRequest) error {
	if text == "" {
		return nil
	}
	invalid := func(format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
	}
	bad := func() error {
		return invalid("invalid log cursor %q", text).Hint("use a cursor from the output of llmos logs -o json, such as 1.5120")
	}
	if req.TailLines > 0 || req.Epoch > 0 {
		return invalid("a log cursor cannot be combined with a line count or an attempt number").Hint("omit either the cursor or the other options")
	}
	epoch, rest, _ := strings.Cut(text, ".")
	var err error
	if req.Epoch, err = strconv.ParseUint(epoch, 10, 64); err != nil || req.Epoch == 0 {
		return bad()
	}
	for rest != "" {
		var one string
		one, rest, _ = strings.Cut(rest, ".")
		n, err := strconv.ParseInt(one, 10, 64)
		if err != nil || n < 0 {
			return bad()
		}
		req.Offsets = append(req.Offsets, n)
	}
	return nil
}
