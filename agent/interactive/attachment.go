package interactive

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// detachedTimeout is how long a command keeps running with no client attached.
const detachedTimeout = 24 * time.Hour

// hangupExitCode is the exit code for a client that lost its terminal: 128 + SIGHUP.
const hangupExitCode = 129

// attachment is a client's connection to a terminal. One goroutine calls nextOutput while another
// forwards input.
type attachment struct {
	t              *terminal
	outputOffset   uint64 // offset of the next output byte to send
	injectedOutput []byte // redraws and notices to send in addition to the command's output
	ackedInput     uint64 // input offset last acknowledged to the client
	lagging        bool   // the client has not read for slowClientTimeout
	detached       bool   // the client is no longer attached
	takenOver      bool   // a different client replaced this client
}

// attach attaches a client to the terminal, replacing any current client.
func (t *terminal) attach(start *pb.ExecStart) (*attachment, *pb.ExecStarted, error) {
	reattach := start.GetReturn()
	t.mu.Lock()
	defer t.mu.Unlock()
	if reattach != nil && !reattach.Take && t.clientID != start.Visitor {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "another client has taken over this terminal session").Hint("to take the session back, run: llmos attach JOB")
	}
	if old := t.attached; old != nil {
		old.detached, old.takenOver = true, t.clientID != start.Visitor
	}
	if t.detachTimer != nil {
		t.detachTimer.Stop()
	}
	v := &attachment{t: t, outputOffset: reattach.GetShown(), ackedInput: t.inputOffset}
	if _, known := t.screen.outputSince(v.outputOffset); reattach != nil && (v.outputOffset == 0 || !known) {
		v.queueRedraw()
	}
	t.attached, t.clientID, t.lastUsed = v, start.Visitor, time.Now()
	t.changed.Broadcast()
	if reattach != nil {
		go t.resize(proto.CloneOf(start.Size), t.screen.isAltScreen())
	}
	return v, &pb.ExecStarted{TerminalId: t.id, Shown: v.outputOffset, Typed: t.inputOffset, EndsJob: t.endsJob}, nil
}

// queueRedraw queues a full screen redraw and skips unsent output. a.t.mu must be held.
func (a *attachment) queueRedraw() {
	a.injectedOutput, a.outputOffset, a.lagging = append(a.injectedOutput, a.t.screen.redrawSequence()...), a.t.screen.endOffset, false
}

// nextOutput blocks until there is a message for the client. It returns nil once the client has
// detached. An End message is the last message. written is true if the message contains output from
// the command.
func (a *attachment) nextOutput() (out *pb.ExecOutput, written bool) {
	t := a.t
	t.mu.Lock()
	defer t.mu.Unlock()
	for ; ; t.changed.Wait() {
		rest, known := t.screen.outputSince(a.outputOffset)
		if !known || a.lagging && len(rest) > 0 {
			a.queueRedraw()
		}
		switch {
		case a.takenOver:
			return execEndMessage(&pb.ExecEnd{ExitCode: hangupExitCode, Cut: true, Reason: "another client has taken over this terminal session; to take the session back, run: llmos attach JOB"}), false
		case a.detached:
			return nil, false
		case len(a.injectedOutput) > 0:
			text := a.injectedOutput[:min(len(a.injectedOutput), maxMessageBytes)]
			a.injectedOutput = a.injectedOutput[len(text):]
			if t.id == "" { // without a session to resume, clients such as ssh and the console read only Stdout
				return &pb.ExecOutput{Output: &pb.ExecOutput_Stdout{Stdout: text}}, false
			}
			return &pb.ExecOutput{Output: &pb.ExecOutput_Screen{Screen: text}}, false
		case len(rest) > 0:
			text := slices.Clone(rest[:min(len(rest), maxMessageBytes)])
			a.outputOffset += uint64(len(text))
			t.changed.Broadcast()
			return &pb.ExecOutput{Output: &pb.ExecOutput_Stdout{Stdout: text}}, true
		case t.id != "" && a.ackedInput != t.inputOffset:
			a.ackedInput = t.inputOffset
			return &pb.ExecOutput{Output: &pb.ExecOutput_Typed{Typed: t.inputOffset}}, false
		case t.end != nil:
			return execEndMessage(t.end), false
		}
	}
}

func execEndMessage(end *pb.ExecEnd) *pb.ExecOutput {
	return &pb.ExecOutput{Output: &pb.ExecOutput_End{End: end}}
}

// writeInput queues input for the command, blocking while the input buffer is full. It returns
// false if the client has detached.
func (a *attachment) writeInput(p []byte) bool {
	t := a.t
	t.mu.Lock()
	defer t.mu.Unlock()
	for len(t.input) >= maxPendingInputBytes && !a.detached && t.end == nil {
		t.changed.Wait()
	}
	if a.detached {
		return false
	}
	t.input, t.inputOffset, t.lastUsed = append(t.input, p...), t.inputOffset+uint64(len(p)), time.Now()
	t.changed.Broadcast()
	return true
}

// resize sets the terminal's size, unless the client has detached.
func (a *attachment) resize(size *pb.TerminalSize) {
	a.t.mu.Lock()
	expired := a.detached
	a.t.mu.Unlock()
	if !expired {
		a.t.resize(size, false)
	}
}

// detach disconnects the client. A terminal that cannot be reattached is closed immediately. Any
// other terminal is closed after detachedTimeout unless a client reattaches.
func (a *attachment) detach() {
	t := a.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if a.detached {
		return
	}
	a.detached, t.attached, t.lastUsed = true, nil, time.Now()
	t.changed.Broadcast()
	switch {
	case t.end != nil:
	case t.id == "":
		go t.command.Close()
	default:
		t.detachTimer = time.AfterFunc(detachedTimeout, t.command.Close)
	}
}
