package interactive

import (
	"context"
	"errors"

	"llmos/agent/exec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport"
)

// SignalTask sends a signal to the task's processes that handle it.
func (s *Service) SignalTask(ctx context.Context, req *pb.SignalTaskRequest) (*pb.SignalTaskResponse, error) {
	dir, err := s.authorizeAndFindTask(ctx, req.TaskId)
	if err != nil {
		return nil, err
	}
	sig := taskconventions.ParseSignal(req.Signal)
	if sig == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "node %s does not recognize the signal %s", s.site.NodeName, fault.Quoted(req.Signal)).At("signal", 0)
	}
	n, err := exec.SignalTask(dir, sig, req.Force)
	if errors.Is(err, exec.ErrNoTask) {
		return nil, s.notRunningError(req.TaskId)
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot send the signal to task %s: %w", req.TaskId, err)
	}
	return &pb.SignalTaskResponse{Processes: int32(n)}, nil
}

// authorizeAndFindTask checks that the caller is a server and returns the task's directory.
func (s *Service) authorizeAndFindTask(ctx context.Context, taskID string) (dir string, err error) {
	if id, ok := transport.PeerIdentity(ctx); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only a server can access a task through its agent").Hint("to connect through a server, run: llmos exec JOB -- COMMAND")
	}
	dir, ok := s.site.FindTaskDir(taskID)
	if !ok {
		return "", s.notRunningError(taskID)
	}
	return dir, nil
}
