package cli

import (
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/logview"
)

const (
	plainProgressInterval = 10 * time.Second // between progress lines when not on a terminal
	pendingReasonDelay    = time.Second      // before a pending reason is printed; most jobs start sooner
	spinnerInterval       = 100 * time.Millisecond
)

// statusFormatter turns successive views of a job into text. Implementations do not print or read
// the clock.
type statusFormatter interface {
	observe(v *pb.JobView, now time.Time) []string // returns one message per change
	delayedMessages(now time.Time) []string        // returns messages that are now due
	statusLine(now time.Time, width int) string    // returns "" if there is no status line
}

// statusPrinter prints the output of a statusFormatter. On a terminal it also redraws a status line
// in place.
type statusPrinter struct {
	a             *app
	log           *logview.TextPrinter // log printed at the same time; may be nil
	mu            sync.Mutex           // serializes output
	formatter     statusFormatter
	hasView       bool // at least one view has arrived
	useStatusLine bool // false while logs are printed
	lineVisible   bool // the terminal shows a status line
}

func (p *statusPrinter) update(v *pb.JobView) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.a.now()
	p.hasView = true
	p.printLines(p.formatter.observe(v, now))
	p.redrawStatusLine(now)
}

// printLines prints lines above the status line. The caller must hold mu.
func (p *statusPrinter) printLines(lines []string) {
	for _, line := range lines {
		if p.log != nil {
			_ = p.log.PrintMessage(line) // the log reader reports write errors
			continue
		}
		p.clearStatusLine()
		p.a.eprintf("%s\n", line)
	}
}

// redrawStatusLine overwrites the status line. The caller must hold mu.
func (p *statusPrinter) redrawStatusLine(now time.Time) {
	if !p.useStatusLine || !p.hasView {
		return
	}
	width := min(p.a.terminalWidth(), maxOutputWidth) - 1
	if line := p.formatter.statusLine(now, width); line != "" {
		if longer := p.a.addClusterFlags(line); longer != line { // a line that wraps cannot be overwritten
			line = truncateText(longer, width)
		}
		p.a.eprintData("\r\x1b[K%s", line)
		p.lineVisible = true
	}
}

// clearStatusLine erases the status line. The caller must hold mu.
func (p *statusPrinter) clearStatusLine() {
	if p.lineVisible {
		p.a.eprintf("\r\x1b[K")
		p.lineVisible = false
	}
}

// startRedrawLoop periodically prints delayed messages and redraws the status line until stop is
// called.
func (p *statusPrinter) startRedrawLoop() (stop func()) {
	done, gone := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(gone)
		tick := time.NewTicker(spinnerInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				p.mu.Lock()
				now := p.a.now()
				p.printLines(p.formatter.delayedMessages(now))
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

var spinnerFrames = []rune("⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏")
