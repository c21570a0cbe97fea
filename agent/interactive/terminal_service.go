package interactive

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"llmos/agent/exec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// findTerminalToReattach returns the existing terminal that start refers to, or nil if there is
// none. A client that repeats a start request after a lost response gets the terminal that the
// first request created.
func (s *Service) findTerminalToReattach(start *pb.ExecStart) *terminal {
	if start.Return == nil && start.TerminalId == "" {
		return nil
	}
	return s.terminals.find(start.TaskId, start.TerminalId)
}

// registerTerminal creates and registers a terminal for a new session. If the task is at
// maxTerminalsPerTask, the terminal cannot be reattached.
func (s *Service) registerTerminal(session *exec.ExecSession, start *pb.ExecStart) *terminal {
	id, hasCapacity := start.TerminalId, s.terminals.hasCapacity(start.TaskId)
	if !hasCapacity {
		id = ""
	}
	t := startTerminal(id, start.EndsJob, session, session.Stdin, session.Stdout)
	s.terminals.add(start.TaskId, t)
	return t
}

// serveTerminal streams a terminal to the client until the command exits or the client detaches.
func (s *Service) serveTerminal(stream grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput], t *terminal, start *pb.ExecStart) error {
	if t == nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "task %s has no terminal session to attach to: the session has exited, or node %s was restarted", start.TaskId, s.site.NodeName).
			Hint("to open a new session, run: llmos exec %s", jobIDFromTaskID(start.TaskId))
	}
	v, started, err := t.attach(start)
	if err != nil {
		return err
	}
	defer v.detach()
	defer context.AfterFunc(stream.Context(), v.detach)()
	started.TaskId, started.NodeName = start.TaskId, s.site.NodeName
	if err := stream.Send(&pb.ExecOutput{Output: &pb.ExecOutput_Started{Started: started}}); err != nil {
		return err
	}
	if start.TerminalId != "" && t.id == "" {
		t.showNotice(fmt.Sprintf("llmos: this task already has %d terminal sessions, so this session cannot be reattached and ends if its connection is lost", maxTerminalsPerTask))
	}
	s.idle.MarkActive(start.TaskId)
	go s.forwardTerminalInput(stream, v, start.TaskId)
	for {
		out, written := v.nextOutput()
		if out == nil {
			return nil // the client has detached
		}
		if written {
			s.idle.MarkActive(start.TaskId)
		}
		if err := stream.Send(out); err != nil || out.GetEnd() != nil {
			return err
		}
	}
}

// endOfTransmission is Ctrl-D, which a terminal treats as end of input at the start of a line.
const endOfTransmission = 4

// forwardTerminalInput forwards the client's input and resize requests until the client
// disconnects.
func (s *Service) forwardTerminalInput(stream grpc.BidiStreamingServer[pb.ExecInput, pb.ExecOutput], v *attachment, taskID string) {
	defer v.detach()
	for {
		in, err := stream.Recv()
		if err != nil {
			return
		}
		s.idle.MarkActive(taskID)
		attached := true
		switch in := in.GetInput().(type) {
		case *pb.ExecInput_Stdin:
			attached = v.writeInput(in.Stdin)
		case *pb.ExecInput_StdinEnd:
			attached = v.writeInput([]byte{endOfTransmission})
		case *pb.ExecInput_Size:
			v.resize(in.Size)
		}
		if !attached {
			return
		}
	}
}
