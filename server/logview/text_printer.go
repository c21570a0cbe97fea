// Package logview formats task logs. TextPrinter writes text to a terminal, pipe or HTTP response,
// and handles progress bars and partial lines. JSONPrinter writes JSON lines with cursors from
// which a client can resume. Callers read the log and pass it to a printer one chunk at a time.
package logview

import (
	"cmp"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
)

// Options configures a TextPrinter.
type Options struct {
	Out, Err       io.Writer   // destinations of the tasks' standard output and standard error
	OutTTY, ErrTTY bool        // whether Out and Err are terminals, for which escape sequences are filtered
	Columns        func() int  // returns the terminal width
	Color          bool        // use colors on a terminal
	Labels         bool        // prefix each line with the task's rank or replica
	Live           bool        // the log is being followed, so show unterminated lines too
	Raw            bool        // copy the bytes without line processing
	Filter         string      // print only finished lines that contain this; not with Live or Raw
	Times          TimeOptions // not with Raw
	// EditMessage, if not nil, changes each message from llmos. It does not apply to task output.
	EditMessage func(string) string
}

// TimeOptions controls filtering and labeling by time. A line's time is when the task wrote the end
// of the line, by the node's clock.
type TimeOptions struct {
	SinceMS         int64                 // print only lines written at or after this time; 0 means all
	FormatTimestamp func(ms int64) string // formats each line's prefix; nil means no timestamps
}

// refreshInterval is the length of one tick, the time between two refreshes of unterminated lines.
// When appending, such a line is shown at the second refresh.
const refreshInterval = 400 * time.Millisecond

// TextPrinter writes a log as human-readable text.
type TextPrinter struct {
	opts               Options
	mu                 sync.Mutex
	out                renderer
	err                renderer // equal to out if both go to the same terminal, pipe or file
	streams            []*taskStream
	streamsByKey       map[streamKey]*taskStream
	tick               int
	warnedNoTimestamps bool  // the warning about a log without timestamps was printed
	logMS              int64 // log timestamp that started the latest tick, by the nodes' clocks
}

// renderer draws lines on one output.
type renderer interface {
	// renderCompleteLine writes a row that will not change. ended reports whether the row had a
	// newline.
	renderCompleteLine(s *taskStream, r *terminalRow, ended bool) error
	// renderPartialLines draws the unterminated lines of the given streams.
	renderPartialLines(streams []*taskStream, tick int) error
	// renderMessage writes a line that does not come from a task.
	renderMessage(w io.Writer, text string) error
	// flush writes any buffered output.
	flush() error
}

// streamKey identifies the stdout or stderr of one task.
type streamKey struct {
	replica string
	rank    int32
	stderr  bool
}

// taskStream holds the display state of one task's stdout or stderr.
type taskStream struct {
	terminalBuffer
	key         streamKey
	name        string // line prefix that identifies the task
	label       string // name, preceded by the timestamp if enabled
	beforeSince bool   // the latest output is older than TimeOptions.SinceMS
	nameWidth   int    // width of name in columns
	labelWidth  int    // width of label in columns
	dst         io.Writer
	renderer    renderer
	taskID      string        // the task that wrote last; changes with each attempt
	filter      string        // Options.Filter
	escapes     *escapeFilter // nil unless dst is a terminal
}

// NewTextPrinter returns a printer with the given options. Call Close at the end of the log.
func NewTextPrinter(o Options) *TextPrinter {
	v := &TextPrinter{opts: o, streamsByKey: map[streamKey]*taskStream{}}
	v.out, v.err = newRenderer(o, o.OutTTY), newRenderer(o, o.ErrTTY)
	if o.OutTTY && o.ErrTTY || isSameFile(o.Out, o.Err) {
		v.err = v.out
	}
	return v
}

func newRenderer(o Options, tty bool) renderer {
	if tty && o.Live {
		return &ttyRenderer{columns: o.Columns}
	}
	return &appendRenderer{}
}

func isSameFile(a, b io.Writer) bool {
	x, isFile := a.(*os.File)
	y, both := b.(*os.File)
	if !isFile || !both {
		return a == b
	}
	of, err := x.Stat()
	infoB, errB := y.Stat()
	return err == nil && errB == nil && os.SameFile(of, infoB)
}

// Print displays a log chunk. For a service, replica identifies the replica that wrote the chunk.
func (p *TextPrinter) Print(replica string, c *pb.LogChunk) error {
	if c.Note != "" {
		who := "llmos:"
		if p.opts.ErrTTY {
			who = p.colorize("2", who)
		}
		return p.PrintMessage(who + " " + c.Note)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.getOrCreateStream(streamKey{replica, c.Rank, c.Stderr})
	if len(c.Data) > 0 {
		if err := p.applyTimestamp(s, c.TimeMs); err != nil {
			return err
		}
	}
	data := c.Data
	if s.escapes != nil {
		data = s.escapes.filter(make([]byte, 0, len(data)), data)
		if c.End { // the next attempt does not continue an unterminated sequence
			*s.escapes = escapeFilter{}
		}
	}
	if p.opts.Raw || p.opts.Live && !p.opts.Labels && !p.opts.Times.Enabled() {
		_, err := s.dst.Write(data)
		return err
	}
	other := p.streamsByKey[streamKey{replica, c.Rank, !c.Stderr}]
	if other != nil { // lines finished on the task's other stream came first
		if err := other.emitRowsAboveCursor(other.emitRow); err != nil {
			return err
		}
	}
	if s.taskID != c.TaskId { // flush the previous attempt's output
		if err := s.emitAllRows(s.emitRow); err != nil {
			return err
		}
		s.taskID = c.TaskId
	}
	err := s.write(data, p.tick, s.emitRow)
	if c.End {
		err = cmp.Or(err, s.emitAllRows(s.emitRow))
		if other != nil {
			err = cmp.Or(err, other.emitAllRows(other.emitRow))
		}
	}
	if c.TimeMs > p.logMS+refreshInterval.Milliseconds() {
		p.logMS = c.TimeMs
		err = cmp.Or(err, p.advanceTick())
	}
	return cmp.Or(err, p.flush())
}

// Enabled reports whether the options need line timestamps.
func (t TimeOptions) Enabled() bool { return t.SinceMS > 0 || t.FormatTimestamp != nil }

// applyTimestamp updates a stream's label and time filter for output written at ms.
func (p *TextPrinter) applyTimestamp(s *taskStream, ms int64) error {
	t := p.opts.Times
	if !t.Enabled() {
		return nil
	}
	if ms == 0 && !p.warnedNoTimestamps {
		p.warnedNoTimestamps = true
		if err := p.err.renderMessage(p.opts.Err, "llmos: this log was stored without timestamps"); err != nil {
			return err
		}
	}
	s.beforeSince = ms > 0 && ms < t.SinceMS
	if t.FormatTimestamp != nil && ms > 0 {
		stamp := t.FormatTimestamp(ms) + " "
		s.label, s.labelWidth = stamp+s.name, len(stamp)+s.nameWidth
	}
	return nil
}

// advanceTick starts the next tick and emits the rows that have become stable.
func (p *TextPrinter) advanceTick() error {
	p.tick++
	for _, s := range p.streams {
		if err := s.emitStableRows(p.tick, s.emitRow); err != nil {
			return err
		}
	}
	return nil
}

// flush writes buffered output. On a terminal, it first redraws any unterminated lines that were
// erased.
func (p *TextPrinter) flush() error {
	for _, on := range []renderer{p.out, p.err} {
		if c, terminal := on.(*ttyRenderer); terminal && c.cleared {
			if err := c.renderPartialLines(p.streamsForRenderer(on), p.tick); err != nil {
				return err
			}
		}
		if err := on.flush(); err != nil {
			return err
		}
	}
	return nil
}

func (s *taskStream) emitRow(r *terminalRow, ended bool) error {
	if r.overwritten && r.printed == "" && r.text() == "" {
		return nil // an erased progress bar
	}
	if s.beforeSince || s.filter != "" && !strings.Contains(stripEscapes(r.text()), s.filter) {
		return nil
	}
	return s.renderer.renderCompleteLine(s, r, ended)
}

func (p *TextPrinter) getOrCreateStream(k streamKey) *taskStream {
	if s := p.streamsByKey[k]; s != nil {
		return s
	}
	s := &taskStream{key: k, dst: p.opts.Out, renderer: p.out, filter: p.opts.Filter}
	if k.stderr {
		s.dst, s.renderer = p.opts.Err, p.err
	}
	tty := k.stderr && p.opts.ErrTTY || !k.stderr && p.opts.OutTTY
	if tty {
		s.escapes = &escapeFilter{}
	}
	if p.opts.Labels {
		name := streamLabel(k)
		s.name, s.nameWidth = "["+name+"] ", len(name)+3
		if tty {
			s.name = p.colorize(rankColors[int(k.rank)%len(rankColors)], "["+name+"]") + " "
		}
	}
	s.label, s.labelWidth = s.name, s.nameWidth
	p.streamsByKey[k] = s
	p.streams = append(p.streams, s)
	return s
}

// rankColors are the ANSI color codes that distinguish ranks on a terminal.
var rankColors = []string{"36", "35", "34", "33", "32", "31"}

func (p *TextPrinter) colorize(code, text string) string {
	if !p.opts.Color {
		return text
	}
	return "\x1b[" + code + "m" + text + "\x1b[0m"
}

// streamLabel returns the rank or replica number, such as "2". Rank 1 of replica 2 is "2.1".
func streamLabel(k streamKey) string {
	if k.replica != "" && k.rank == 0 {
		return strings.TrimSuffix(k.replica, ".")
	}
	return k.replica + strconv.Itoa(int(k.rank))
}

// PrintMessage writes a message to standard error, on a line separate from task output.
func (p *TextPrinter) PrintMessage(text string) error {
	if p.opts.EditMessage != nil {
		text = p.opts.EditMessage(text)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.err.renderMessage(p.opts.Err, text), p.flush())
}

// Refresh advances the tick and displays unterminated lines.
func (p *TextPrinter) Refresh() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.advanceTick()
	err = cmp.Or(err, p.out.renderPartialLines(p.streamsForRenderer(p.out), p.tick))
	if p.err != p.out {
		err = cmp.Or(err, p.err.renderPartialLines(p.streamsForRenderer(p.err), p.tick))
	}
	return cmp.Or(err, p.flush())
}

func (p *TextPrinter) streamsForRenderer(where renderer) (streams []*taskStream) {
	for _, s := range p.streams {
		if s.renderer == where && !s.beforeSince {
			streams = append(streams, s)
		}
	}
	return streams
}

// StartAutoRefresh calls Refresh every refreshInterval until stop is called.
func (p *TextPrinter) StartAutoRefresh() (stop func()) {
	done, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		tick := time.NewTicker(refreshInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				if p.Refresh() != nil {
					return // Print will return the same error
				}
			case <-done:
				return
			}
		}
	}()
	return func() { close(done); <-stopped }
}

// Close prints any unterminated lines.
func (p *TextPrinter) Close() (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.streams {
		err = cmp.Or(err, s.emitAllRows(s.emitRow))
	}
	return cmp.Or(err, p.flush())
}

// FinishReplica prints the unterminated lines of a replica or array job and frees its streams,
// because a log may cover very many replicas.
func (p *TextPrinter) FinishReplica(replica string) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.streams = slices.DeleteFunc(p.streams, func(s *taskStream) bool {
		if s.key.replica != replica {
			return false
		}
		err = cmp.Or(err, s.emitAllRows(s.emitRow))
		delete(p.streamsByKey, s.key)
		return true
	})
	return cmp.Or(err, p.flush())
}
