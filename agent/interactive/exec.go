package interactive

import (
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"llmos/agent/exec"
	"llmos/agent/taskenv"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// Limits for exec sessions.
const (
	maxExecSessions = 512      // concurrent exec sessions per node; the shim enforces the limit per task
	maxMessageBytes = 32 << 10 // payload limit for one message
)

// loginShell is the default command: bash if it is installed, and otherwise /bin/sh.
var loginShell = []string{"/bin/sh", "-c", `exec "$(command -v bash || echo /bin/sh)" -i`}

// Service implements the RPCs for interactive access to running tasks.
type Service struct {
	site      taskenv.Site
	idle      *IdleTracker
	terminals terminalRegistry
	execLimit sessionLimiter
	connLimit sessionLimiter
	listeners listenAddrCache
}

// NewService returns a Service that records user activity in idle.
func NewService(s taskenv.Site, idle *IdleTracker) *Service {
	service := &Service{site: s, idle: idle, execLimit: sessionLimiter{nodeLimit: maxExecSessions, taskLimit: maxExecSessions}, connLimit: sessionLimiter{nodeLimit: maxForwardedConns, taskLimit: maxForwardedConnsPerTask}}
	idle.warn, idle.setExitReason = service.terminals.broadcastNotice, service.terminals.setExitReason
	return service
}

// admitSession authorizes the caller, finds the task's directory and reserves a slot in p, which
// done releases.
func (s *Service) admitSession(stream grpc.ServerStream, taskID string, p *sessionLimiter, what string) (dir string, done func(), err error) {
	if dir, err = s.authorizeAndFindTask(stream.Context(), taskID); err != nil {
		return "", nil, err
	}
	if limit := p.acquire(taskID); limit > 0 {
		return "", nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the limit of %d open %s has been reached for task %s or its node %s", limit, what, taskID, s.site.NodeName).
			Hint("close a session or connection that you no longer need")
	}
	return dir, func() { p.release(taskID) }, nil
}

func (s *Service) notRunningError(taskID string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "task %s is not running on node %s", taskID, s.site.NodeName).
		Hint("to show the state of the job, run: llmos ps")
}

// Exec runs a command inside a task, or reattaches to a terminal, for a client connected through a
// server.
func (s *Service) Exec(stream grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput]) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	start := first.GetStart()
	if start == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the first message of an exec stream must be a start message")
	}
	dir, done, err := s.admitSession(stream, start.TaskId, &s.execLimit, "exec sessions")
	if err != nil {
		return err
	}
	defer done()
	if start.Return.GetEnd() {
		s.terminals.closeForClient(start.TaskId, start.Visitor)
		return nil
	}
	if t := s.findTerminalToReattach(start); t != nil || start.Return != nil {
		return s.serveTerminal(stream, t, start)
	}
	session, err := exec.StartInTask(dir, execRequestFromProto(start))
	switch code, known := exec.StartErrorCode(err); {
	case known:
		return s.sendExecEnd(stream, code, err.Error())
	case errors.Is(err, exec.ErrNoTask):
		return s.notRunningError(start.TaskId)
	case err != nil:
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot start the command in task %s: %w", start.TaskId, err)
	}
	if start.Terminal {
		return s.serveTerminal(stream, s.registerTerminal(session, start), start)
	}
	defer session.Close()
	started := &pb.ExecStarted{TaskId: start.TaskId, NodeName: s.site.NodeName}
	if err := stream.Send(&pb.ExecOutput{Output: &pb.ExecOutput_Started{Started: started}}); err != nil {
		return err
	}
	r := &pipedExec{stream: stream, session: session, markActive: func() { s.idle.MarkActive(start.TaskId) }}
	r.markActive()
	go r.forwardStdin()
	return r.streamOutputUntilExit()
}

func (s *Service) sendExecEnd(stream grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput], code int, reason string) error {
	return stream.Send(&pb.ExecOutput{Output: &pb.ExecOutput_End{End: &pb.ExecEnd{ExitCode: int32(code), Reason: reason}}})
}

func execRequestFromProto(start *pb.ExecStart) exec.ExecRequest {
	b := exec.ExecRequest{Command: start.Command, Terminal: start.Terminal, Rows: uint16(min(start.Size.GetRows(), 1<<15)), Cols: uint16(min(start.Size.GetColumns(), 1<<15))}
	if len(b.Command) == 0 {
		b.Command = loginShell
	}
	if start.Terminal && start.Term != "" {
		b.Env = append(b.Env, "TERM="+start.Term)
	}
	return b
}

// pipedExec connects a command without a terminal to its client.
type pipedExec struct {
	stream     grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput]
	session    *exec.ExecSession
	markActive func() // records input or output activity for idle detection

	sendMu     sync.Mutex
	clientGone atomic.Bool // the client has disconnected
}

// forwardStdin forwards the client's input until the stream ends, and then closes the session.
func (e *pipedExec) forwardStdin() {
	for {
		in, err := e.stream.Recv()
		if err != nil {
			e.clientGone.Store(true)
			e.session.Close()
			return
		}
		switch in := in.GetInput().(type) {
		case *pb.ExecInput_Stdin:
			e.markActive()
			if _, err := e.session.Stdin.Write(in.Stdin); err != nil {
				continue // the command closed stdin; its exit is reported separately
			}
		case *pb.ExecInput_StdinEnd:
			_ = e.session.CloseStdin()
		}
	}
}

// streamOutputUntilExit sends the command's output and then its exit status.
func (e *pipedExec) streamOutputUntilExit() error {
	var output sync.WaitGroup
	exited := make(chan struct{})
	output.Go(func() {
		e.copyOutput(newDrainReader(e.session.Stdout, exited), func(p []byte) *pb.ExecOutput { return &pb.ExecOutput{Output: &pb.ExecOutput_Stdout{Stdout: p}} })
	})
	if e.session.Stderr != nil {
		output.Go(func() {
			e.copyOutput(newDrainReader(e.session.Stderr, exited), func(p []byte) *pb.ExecOutput { return &pb.ExecOutput{Output: &pb.ExecOutput_Stderr{Stderr: p}} })
		})
	}
	code, err := e.session.Wait()
	close(exited)
	output.Wait()
	if e.clientGone.Load() {
		return nil
	}
	return e.send(&pb.ExecOutput{Output: &pb.ExecOutput_End{End: execEndFromExit(code, err)}})
}

// execEndFromExit converts a command's exit status to an ExecEnd message.
func execEndFromExit(code int, err error) *pb.ExecEnd {
	switch {
	case errors.Is(err, exec.ErrNoTask):
		// The task may be restarted.
		return &pb.ExecEnd{ExitCode: 128 + 9, Reason: "the task has exited", Cut: true}
	case err != nil:
		return &pb.ExecEnd{ExitCode: int32(code), Reason: err.Error(), Cut: true}
	}
	return &pb.ExecEnd{ExitCode: int32(code)}
}

func (e *pipedExec) copyOutput(from io.Reader, as func([]byte) *pb.ExecOutput) {
	for buf := make([]byte, maxMessageBytes); ; {
		n, err := from.Read(buf)
		if n > 0 {
			e.markActive()
			if e.send(as(append([]byte(nil), buf[:n]...))) != nil {
				e.session.Close()
				return
			}
		}
		if err != nil {
			return
		}
	}
}

func (e *pipedExec) send(m *pb.ExecOutput) error {
	e.sendMu.Lock()
	defer e.sendMu.Unlock()
	if err := e.stream.Send(m); err != nil {
		return fmt.Errorf("cannot send output to the client: %w", err)
	}
	return nil
}
