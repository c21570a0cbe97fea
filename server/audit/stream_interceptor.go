package audit

import (
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/access"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

func (i *callInterceptor) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	switch info.FullMethod {
	case pb.ClusterService_Exec_FullMethodName, pb.ClusterService_Forward_FullMethodName, pb.ClusterService_ReadLogs_FullMethodName:
		if !auth.IsForwarded(ss.Context()) {
			v := &taskAccessStream{ServerStream: ss, w: i, method: info.FullMethod}
			err := handler(srv, v)
			if !v.recordEnd(err) {
				i.recordCall(ss.Context(), info.FullMethod, nil, err)
			}
			return err
		}
	case pb.ClusterService_ReadContent_FullMethodName:
		if !auth.IsForwarded(ss.Context()) {
			ss = &pullStream{firstMessageStream: firstMessageStream{ServerStream: ss}, w: i}
		}
	}
	if !auditedMethods[info.FullMethod] { // do not retain the first message of other streams, which may be long-lived
		err := handler(srv, ss)
		i.recordCall(ss.Context(), info.FullMethod, nil, err)
		return err
	}
	seen := &firstMessageStream{ServerStream: ss}
	err := handler(srv, seen)
	i.recordCall(ss.Context(), info.FullMethod, seen.first, err)
	return err
}

// firstMessageStream is a server stream that saves the first message received.
type firstMessageStream struct {
	grpc.ServerStream
	first any
}

func (s *firstMessageStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil && s.first == nil {
		s.first = m
	}
	return err
}

// taskAccessStream audits a call that accesses a task: exec, port forwarding or a log read. It
// records a line at the task's first response, so that a later crash cannot hide the access. Exec
// and port forwarding get a second line when they end.
type taskAccessStream struct {
	grpc.ServerStream
	w      *callInterceptor
	method string

	mu    sync.Mutex // RecvMsg and SendMsg run concurrently
	line  *Line
	start time.Time // zero until the task's first response
	exit  *int32
}

// RecvMsg builds the audit line from the first message. Later messages carry user data and are not
// inspected.
func (s *taskAccessStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.line != nil {
		return nil
	}
	l := s.w.newCallLine(s.Context(), s.method)
	l.Outcome = "begun"
	switch m := m.(type) {
	case *pb.ExecInput:
		l.Job, l.Command = m.GetStart().GetJobId(), m.GetStart().GetCommand()
	case *pb.ForwardInput:
		l.Job, l.Port = m.GetStart().GetJobId(), m.GetStart().GetPort()
	case *pb.ReadLogsRequest:
		l.Job = m.GetJobId()
	}
	s.line = l.Truncated()
	return nil
}

// SendMsg records the start of the access at the first response, and saves the exit code of an exec
// command.
func (s *taskAccessStream) SendMsg(m any) error {
	s.mu.Lock()
	if s.line != nil && s.start.IsZero() {
		s.recordStart()
	}
	if out, ok := m.(*pb.ExecOutput); ok && out.GetEnd() != nil {
		code := out.GetEnd().GetExitCode()
		s.exit = &code
	}
	s.mu.Unlock()
	return s.ServerStream.SendMsg(m)
}

// recordStart records the start of the access, unless the job's owner is reading the job's logs.
func (s *taskAccessStream) recordStart() {
	s.start = s.w.now()
	st := s.w.server.LocalState()
	job := st.FindJob(s.line.Job)
	if own := access.OwnJobID(s.line.Job, access.OwnJob(s.line.Job, job, s.line.Actor, st.JobsMatching)); own != "" {
		job = st.Job(own)
	}
	if job != nil {
		s.line.Job, s.line.Queue = job.Id, job.GetSpec().GetQueue()
	}
	if s.method != pb.ClusterService_ReadLogs_FullMethodName || job == nil || job.User != s.line.Actor {
		started := *s.line
		s.w.log.RecordCall(&started)
	}
}

// recordEnd records how an exec or port forwarding call ended. It returns false if the task never
// responded.
func (s *taskAccessStream) recordEnd(err error) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.start.IsZero() {
		return false
	}
	if s.method == pb.ClusterService_ReadLogs_FullMethodName {
		return true
	}
	if s.exit != nil { // a client may disconnect as soon as it has the exit code
		err = nil
	}
	now := s.w.now()
	l := *s.line
	l.Time, l.Outcome, l.Exit, l.Seconds = newLine(now).Time, outcomeName(fault.Kind(err)), s.exit, now.Sub(s.start).Round(time.Millisecond).Seconds()
	s.w.log.RecordCall(&l)
	return true
}
