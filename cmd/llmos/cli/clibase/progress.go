package clibase

import (
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

const (
	PlainProgressInterval = 10 * time.Second // between progress lines when not on a terminal
	PendingReasonDelay    = time.Second      // before a pending reason is printed; most jobs start sooner
	ProgressBarWidth      = 24               // in columns
	// SpinnerInterval is the time between two frames of a spinner.
	SpinnerInterval = 100 * time.Millisecond
)

// statusFormatter turns successive views of a job into text. Implementations do not print or read
// the clock.
type statusFormatter interface {
	Observe(v *pb.JobView, now time.Time) []string // returns one message per change
	DelayedMessages(now time.Time) []string        // returns messages that are now due
	StatusLine(now time.Time, width int) string    // returns "" if there is no status line
}

// StatusPrinter prints the output of a statusFormatter. On a terminal it also redraws a status line
// in place.
type StatusPrinter struct {
	A             *App
	Log           *logview.TextPrinter // log printed at the same time; may be nil
	mu            sync.Mutex           // serializes output
	Formatter     statusFormatter
	hasView       bool // at least one view has arrived
	UseStatusLine bool // false while logs are printed
	lineVisible   bool // the terminal shows a status line
}

// Update prints the messages and the status line for a new view of the job.
func (p *StatusPrinter) Update(v *pb.JobView) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.A.Now()
	p.hasView = true
	p.printLines(p.Formatter.Observe(v, now))
	p.redrawStatusLine(now)
}

// printLines prints lines above the status line. The caller must hold mu.
func (p *StatusPrinter) printLines(lines []string) {
	for _, line := range lines {
		if p.Log != nil {
			_ = p.Log.PrintMessage(line) // the log reader reports write errors
			continue
		}
		p.clearStatusLine()
		p.A.Eprintf("%s\n", line)
	}
}

// redrawStatusLine overwrites the status line. The caller must hold mu.
func (p *StatusPrinter) redrawStatusLine(now time.Time) {
	if !p.UseStatusLine || !p.hasView {
		return
	}
	width := min(p.A.TerminalWidth(), MaxOutputWidth) - 1
	if line := p.Formatter.StatusLine(now, width); line != "" {
		if longer := p.A.AddClusterFlags(line); longer != line { // a line that wraps cannot be overwritten
			line = TruncateText(longer, width)
		}
		p.A.EprintData("\r\x1b[K%s", line)
		p.lineVisible = true
	}
}

// clearStatusLine erases the status line. The caller must hold mu.
func (p *StatusPrinter) clearStatusLine() {
	if p.lineVisible {
		p.A.Eprintf("\r\x1b[K")
		p.lineVisible = false
	}
}

// StartRedrawLoop periodically prints delayed messages and redraws the status line until stop is
// called.
func (p *StatusPrinter) StartRedrawLoop() (stop func()) {
	done, gone := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(gone)
		tick := time.NewTicker(SpinnerInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				p.mu.Lock()
				now := p.A.Now()
				p.printLines(p.Formatter.DelayedMessages(now))
				p.redrawStatusLine(now)
				p.mu.Unlock()
			case <-done:
				return
			}
		}
	}()
	return func() {
		close(done)
		<-gone
		p.mu.Lock()
		p.clearStatusLine()
		p.mu.Unlock()
	}
}

// SpinnerFrames holds the frames of the spinner in a status line.
var SpinnerFrames = []rune("⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏")
