package audit

import (
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
)

func (w *callInterceptor) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	switch info.FullMethod {
	case pb.ClusterService_Exec_FullMethodName, pb.ClusterService_Forward_FullMethodName, pb.ClusterService_ReadLogs_FullMethodName:
		if !auth.IsForwarded(ss.Context()) {
			v := &taskAccessStream{ServerStream: ss, w: w, method: info.FullMethod}
			err := handler(srv, v)
			if !v.recordEnd(err) {
				w.recordCall(ss.Context(), info.FullMethod, nil, err)
			}
			return err
		}
	case pb.ClusterService_ReadContent_FullMethodName:
		if !auth.IsForwarded(ss.Context()) {
			ss = &pullStream{firstMessageStream: firstMessageStream{ServerStream: ss}, w: w}
		}
	}
	if !auditedMethods[info.FullMethod] { // do not retain the first message of other streams, which may be long-lived
		err := handler(srv, ss)
		w.recordCall(ss.Context(), info.FullMethod, nil, err)
		return err
	}
	seen := &firstMessageStream{ServerStream: ss}
	err := handler(srv, seen)
	w.recordCall(ss.Context(), info.FullMethod, seen.first, err)
	return err
}

// firstMessageStream is a server stream that saves the first message received.
type firstMessageStream struct {
	grpc.ServerStream
	first any
}

func (r *firstMessageStream) RecvMsg(m any) error {
	err := r.ServerStream.RecvMsg(m)
	if err == nil && r.first == nil {
		r.first = m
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
func (v *taskAccessStream) RecvMsg(m any) error {
	err := v.ServerStream.RecvMsg(m)
	if err != nil {
		return err
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.line != nil {
		return nil
	}
	l := v.w.newCallLine(v.Context(), v.method)
	l.Outcome = "begun"
	switch m := m.(type) {
	case *pb.ExecInput:
		l.Job, l.Command = m.GetStart().GetJobId(), m.GetStart().GetCommand()
	case *pb.ForwardInput:
		l.Job, l.Port = m.GetStart().GetJobId(), m.GetStart().GetPort()
	case *pb.ReadLogsRequest:
		l.Job = m.GetJobId()
	}
	v.line = l.Truncated()
	return nil
}

// SendMsg records the start of the access at the first response, and saves the exit code of an exec
// command.
func (v *taskAccessStream) SendMsg(m any) error {
	v.mu.Lock()
	if v.line != nil && v.start.IsZero() {
		v.recordStart()
	}
	if out, ok := m.(*pb.ExecOutput); ok && out.GetEnd() != nil {
		code := out.GetEnd().GetExitCode()
		v.exit = &code
	}
	v.mu.Unlock()
	return v.ServerStream.SendMsg(m)
}

// recordStart records the start of the access, unless the job's owner is reading the job's logs.
func (v *taskAccessStream) recordStart() {
	v.start = v.w.now()
	job := v.w.server.LocalState().FindJob(v.line.Job)
	if job != nil {
		v.line.Job, v.line.Queue = job.Id, job.GetSpec().GetQueue()
	}
	if v.method != pb.ClusterService_ReadLogs_FullMethodName || job == nil || job.User != v.line.Actor {
		started := *v.line
		v.w.log.RecordCall(&started)
	}
}

// recordEnd records how an exec or port forwarding call ended. It returns false if the task never
// responded.
func (v *taskAccessStream) recordEnd(err error) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.start.IsZero() {
		return false
	}
	if v.method == pb.ClusterService_ReadLogs_FullMethodName {
		return true
	}
	if v.exit != nil { // a client may disconnect as soon as it has the exit code
		err = nil
	}
	now := v.w.now()
	l := *v.line
	l.Time, l.Outcome, l.Exit, l.Seconds = newLine(now).Time, outcomeName(fault.Kind(err)), v.exit, now.Sub(v.start).Round(time.Millisecond).Seconds()
	v.w.log.RecordCall(&l)
	return true
}
