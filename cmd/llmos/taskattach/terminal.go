package taskattach

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"golang.org/x/term"
	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// Input and reconnection settings of a Terminal.
const (
	terminalInputChunkSize = 32 << 10
	minReconnectDelay      = 200 * time.Millisecond // initial backoff
	maxReconnectDelay      = 5 * time.Second
	disconnectNoticeDelay  = 2 * time.Second // before the user is notified of a disconnect
)

const disconnectNotice = "\r\n[llmos: connection lost, reconnecting. The session keeps running, and your input will be sent after reconnecting. Press Ctrl-] to detach]\r\n"

// Terminal connects the local terminal to the terminal of a command in a task. It reconnects
// automatically after a lost connection.
type Terminal struct {
	OpenStream func(ctx context.Context) (pb.ClusterService_ExecClient, error)
	TTY        *os.File // must be in raw mode
	Out        io.Writer

	// Attach sets the following fields once connected.
	EndsJob    bool // the job ends when the command exits
	Persistent bool // the command survives a disconnect

	start        *pb.ExecStart
	input        *inputBuffer
	outputOffset uint64
	hasConnected bool
	noticeTimer  *time.Timer // prints disconnectNotice; nil while connected
}

// errConnectionLost means that the connection failed but the command is still running.
var errConnectionLost = errors.New("the connection was lost")

// errDetached is the cancellation cause when the user detaches or the local terminal closes.
var errDetached = errors.New("detached from the terminal session")

// Attach starts or resumes the command that start describes, and relays the terminal until the
// command exits. It returns the exit status, or nil and no error if the user detached.
func (t *Terminal) Attach(ctx context.Context, start *pb.ExecStart) (*pb.ExecEnd, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t.start = proto.CloneOf(start)
	t.input = newInputBuffer(func() { cancel(errDetached) })
	defer t.input.close()
	defer WatchWindowSize(t.input.markResized)()
	retry := backoff.New(minReconnectDelay, maxReconnectDelay)
	for {
		before := t.outputOffset
		end, err := t.runConnection(ctx)
		if end != nil || !errors.Is(err, errConnectionLost) {
			return end, err
		}
		if t.outputOffset > before {
			retry.Reset()
		}
		t.input.markDisconnected()
		if t.noticeTimer == nil {
			t.noticeTimer = time.AfterFunc(disconnectNoticeDelay, func() { _, _ = io.WriteString(t.Out, disconnectNotice) })
		}
		if ctxtime.Sleep(ctx, retry.Next()) != nil {
			return nil, nil
		}
	}
}

// runConnection relays the terminal until the command exits or the connection fails.
func (t *Terminal) runConnection(ctx context.Context) (*pb.ExecEnd, error) {
	t.start.Size = terminalSize(t.TTY)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := t.OpenStream(ctx)
	if err == nil {
		err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: t.start}})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, t.classifyStreamError(ctx, err)
	}
	for {
		out, err := stream.Recv()
		if err != nil {
			return nil, t.classifyStreamError(ctx, fault.Crossed(err, false))
		}
		switch out := out.GetOutput().(type) {
		case *pb.ExecOutput_Started:
			t.handleStarted(stream, out.Started)
		case *pb.ExecOutput_Stdout:
			_, err = t.Out.Write(out.Stdout)
			t.outputOffset += uint64(len(out.Stdout))
			t.start.Return = &pb.ExecReturn{Shown: t.outputOffset}
		case *pb.ExecOutput_Screen:
			_, err = t.Out.Write(out.Screen)
		case *pb.ExecOutput_Typed:
			t.input.ackUpTo(out.Typed)
		case *pb.ExecOutput_End:
			return out.End, nil
		}
		if err != nil {
			return nil, err
		}
	}
}

// classifyStreamError returns errConnectionLost if Attach can reconnect, nil if the user detached,
// and otherwise err.
func (t *Terminal) classifyStreamError(ctx context.Context, err error) error {
	if ctx.Err() != nil && t.hasConnected {
		return nil
	}
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_UNKNOWN, pb.ErrorKind_ERROR_KIND_TIMEOUT, pb.ErrorKind_ERROR_KIND_NOT_LEADER:
		if t.Persistent {
			return errConnectionLost
		}
	}
	return err
}

// handleStarted handles the first message of a connection and starts sending input.
func (t *Terminal) handleStarted(stream pb.ClusterService_ExecClient, s *pb.ExecStarted) {
	if t.noticeTimer != nil {
		t.noticeTimer.Stop()
		t.noticeTimer = nil
	}
	first := !t.hasConnected
	t.hasConnected, t.Persistent, t.EndsJob, t.outputOffset = true, s.TerminalId != "", s.EndsJob, s.Shown
	t.start.TerminalId = s.TerminalId
	t.start.Return = &pb.ExecReturn{Shown: t.outputOffset}
	go t.sendInputLoop(stream, t.input.markConnected(s.Typed, first))
	if first {
		go t.input.readFromTTY(keyboard(t.TTY))
	}
}

// sendInputLoop sends typed input and size changes until the connection is lost.
func (t *Terminal) sendInputLoop(stream pb.ClusterService_ExecClient, connID int) {
	for {
		text, resized, ok := t.input.waitForUnsent(connID)
		if !ok {
			return
		}
		var err error
		if resized {
			err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Size{Size: terminalSize(t.TTY)}})
		}
		if len(text) > 0 && err == nil {
			err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Stdin{Stdin: text}})
		}
		if err != nil {
			return
		}
		if !t.Persistent { // the agent acknowledges input only if the client can reconnect
			t.input.ackAllSent()
		}
	}
}

// EnableRawMode puts tty into raw mode until restore is called.
func EnableRawMode(tty *os.File) (restore func(), err error) {
	before, err := term.MakeRaw(int(tty.Fd()))
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot switch the terminal to raw mode: %w", err).Hint("to run without a terminal, add -T")
	}
	restoreOutput := enableRawOutput()
	return func() { restoreOutput(); _ = term.Restore(int(tty.Fd()), before) }, nil
}
