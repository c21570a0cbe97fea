package interactive

import (
	"io"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
)

// This file implements reattachable terminals. A command keeps running when its client disconnects,
// and the same or another client can reattach. The terminal retains recent output and counts input
// bytes, so that a client can resume both streams.

const (
	maxPendingInputBytes = 64 << 10 // unread input beyond this blocks the client
	// How long a client that is not reading may block the command.
	slowClientTimeout = 10 * time.Second
	// Time for a full-screen program to notice a resize; a container's terminal size is updated
	// every 250 ms.
	redrawDelay = 300 * time.Millisecond
)

// terminalCommand is a command running on a pseudo-terminal.
type terminalCommand interface {
	Resize(rows, cols uint16) error
	Wait() (code int, err error)
	Close() // ends the command, like a terminal hangup
}

// terminal is a command with a pseudo-terminal and at most one attached client.
type terminal struct {
	id      string // empty if the terminal cannot be reattached and ends with its client
	endsJob bool

	command terminalCommand
	in      io.Writer

	mu          sync.Mutex
	changed     *sync.Cond
	screen      screenBuffer
	input       []byte    // input not yet written to the command
	inputOffset uint64    // total input bytes received
	size        [2]uint16 // most recently requested rows and columns
	attached    *attachment
	clientID    string // ID of the most recently attached client
	lastUsed    time.Time
	exitReason  string      // why the task is being ended; empty otherwise
	end         *pb.ExecEnd // nil while the command is running
	detachTimer *time.Timer // closes the command if no client reattaches
}

// startTerminal returns a terminal for a newly started command. in and out are the master side of
// the command's pseudo-terminal.
func startTerminal(id string, endsJob bool, c terminalCommand, in io.Writer, out io.Reader) *terminal {
	t := &terminal{id: id, endsJob: endsJob, command: c, in: in, lastUsed: time.Now()}
	t.changed = sync.NewCond(&t.mu)
	go t.run(out)
	go t.writeInputLoop()
	return t
}

// run reads the command's output, waits for the command to exit and records the result.
func (t *terminal) run(out io.Reader) {
	var output sync.WaitGroup
	exited := make(chan struct{})
	output.Go(func() { t.readOutput(newDrainReader(out, exited)) })
	code, err := t.command.Wait()
	close(exited)
	output.Wait()
	t.command.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.end = execEndFromExit(code, err); t.exitReason != "" {
		t.end.Reason, t.end.Cut, t.end.JobEnds = t.exitReason, true, true
	}
	if t.detachTimer != nil {
		t.detachTimer.Stop()
	}
	t.changed.Broadcast()
}

func (t *terminal) readOutput(out io.Reader) {
	for buf := make([]byte, maxMessageBytes); ; {
		n, err := out.Read(buf)
		t.mu.Lock()
		t.waitForSlowClient()
		t.screen.write(buf[:n])
		t.changed.Broadcast()
		t.mu.Unlock()
		if err != nil {
			return
		}
	}
}

// waitForSlowClient blocks until the attached client has caught up, so that no output is lost. For
// a reattachable terminal, it gives up after slowClientTimeout without progress, so that a
// suspended laptop does not block the command.
func (t *terminal) waitForSlowClient() {
	behind := func(v *attachment) bool {
		return v != nil && t.screen.endOffset-v.outputOffset > scrollbackBytes-maxMessageBytes
	}
	for v := t.attached; behind(v) && t.attached == v && !v.lagging; {
		at := v.outputOffset
		limit := time.AfterFunc(slowClientTimeout, func() {
			t.mu.Lock()
			defer t.mu.Unlock()
			v.lagging = t.id != "" && v.outputOffset == at
			t.changed.Broadcast()
		})
		t.changed.Wait()
		limit.Stop()
	}
}

// writeInputLoop writes queued input to the command until the command exits.
func (t *terminal) writeInputLoop() {
	for {
		t.mu.Lock()
		for len(t.input) == 0 && t.end == nil {
			t.changed.Wait()
		}
		chunk := t.input[:min(len(t.input), maxMessageBytes)]
		ended := t.end != nil
		t.mu.Unlock()
		if ended {
			return
		}
		_, err := t.in.Write(chunk)
		t.mu.Lock()
		t.input = append([]byte(nil), t.input[len(chunk):]...)
		t.changed.Broadcast()
		t.mu.Unlock()
		if err != nil {
			return // run reports the exit
		}
	}
}

// showNotice shows a line of text to the attached client, if any.
func (t *terminal) showNotice(text string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.attached != nil {
		t.attached.injectedOutput = append(t.attached.injectedOutput, "\r\n["+text+"]\r\n"...)
		t.changed.Broadcast()
	}
}

// resize sets the terminal's size. If forceRedraw is true, it first sets a different size, so that
// a full-screen program redraws even if the size is unchanged.
func (t *terminal) resize(size *pb.TerminalSize, forceRedraw bool) {
	rows, cols := uint16(min(size.GetRows(), 1<<15)), uint16(min(size.GetColumns(), 1<<15))
	if rows == 0 || cols == 0 {
		return
	}
	t.mu.Lock()
	t.size = [2]uint16{rows, cols}
	t.mu.Unlock()
	if forceRedraw && rows > 1 {
		_ = t.command.Resize(rows-1, cols)
		time.Sleep(redrawDelay)
	}
	t.mu.Lock()
	now := t.size // the size may have changed during the sleep
	t.mu.Unlock()
	_ = t.command.Resize(now[0], now[1])
}
