package audit

import (
	"cmp"
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/subjobs"
	"llmos/server/jobspec"
)

// This file audits artifact downloads. A pull is one ReadContent call for the manifest, followed by
// any number of calls for chunks. The HTTP API makes the same calls to serve a job's output.

const (
	pullIdleTimeout = 10 * time.Minute // a later call for chunks starts a new pull
	maxTrackedPulls = 10_000
)

// pullKey identifies the calls that can belong to one pull.
type pullKey struct{ actor, address, job, version string }

// pullTracker groups ReadContent calls into pulls. The zero value is ready to use.
type pullTracker struct {
	mu       sync.Mutex
	lastCall map[pullKey]time.Time
}

// startsPull notes a call and reports whether the call starts a pull. A call for chunks without a
// recent call before it starts a pull too, so a client cannot avoid the audit log by skipping the
// manifest.
func (t *pullTracker) startsPull(key pullKey, readsManifest bool, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	last, known := t.lastCall[key]
	if t.lastCall == nil || !known && len(t.lastCall) >= maxTrackedPulls {
		t.lastCall = map[pullKey]time.Time{} // at worst, a running pull gets a second line
	}
	t.lastCall[key] = now
	return readsManifest || !known || now.Sub(last) > pullIdleTimeout
}

// pullStream audits a ReadContent call before the first response leaves the server.
type pullStream struct {
	firstMessageStream
	w         *callInterceptor
	responded bool
}

func (s *pullStream) SendMsg(m any) error {
	if req, ok := s.first.(*pb.ReadContentRequest); ok && !s.responded {
		s.responded = true
		if len(req.Batch) == 0 {
			s.record(req.Artifact, req.Manifest)
		}
		for _, read := range req.Batch {
			s.record(read.Artifact, req.Manifest)
		}
	}
	return s.ServerStream.SendMsg(m)
}

func (s *pullStream) record(ref *pb.ArtifactRef, readsManifest bool) {
	st := s.w.server.LocalState()
	v := st.FindArtifactVersion(ref)
	if v != nil {
		ref = &pb.ArtifactRef{Name: v.Artifact, Version: v.Version}
	}
	l := s.w.newCallLine(s.Context(), pb.ClusterService_ReadContent_FullMethodName)
	l.Object, l.Outcome = jobspec.FormatArtifact(ref), "begun"
	// An agent that calls on behalf of a task sends the task's ID.
	if task := metadata.ValueFromIncomingContext(s.Context(), compat.TaskMetadataKey); len(task) == 1 && l.Role == roleName(pb.MemberRole_MEMBER_ROLE_AGENT) {
		l.Job = st.Task(task[0]).GetJobId()
	}
	if !s.w.pulls.startsPull(pullKey{l.Actor, l.Address, l.Job, l.Object}, readsManifest, s.w.now()) {
		return
	}
	if job := writerOf(st, v.GetArtifact()); job != "" {
		if l.Job != "" {
			l.Object += " for job " + l.Job
		}
		l.Job = job
		l.Queue = st.Artifact(v.Artifact).GetQueue()
	}
	s.w.log.RecordCall(l)
}

// writerOf returns the ID of the job whose written files an artifact holds, or "".
func writerOf(st *state.State, artifact string) string {
	if purpose := state.PurposeOf(st, artifact); purpose.Kind == stored.WrittenFiles {
		return purpose.JobId
	}
	return ""
}

// recordWrittenFileInputs records a line under each job whose written files a submitted job gets as an
// input. The nodes fetch such files from each other, so no ReadContent call shows the access.
func (i *callInterceptor) recordWrittenFileInputs(ctx context.Context, method string, req, resp any) {
	var submitted []*pb.SubmitJobRequest
	switch req := req.(type) {
	case *pb.SubmitJobRequest:
		submitted = append(submitted, req)
	case *pb.SubmitJobsRequest:
		submitted = req.Jobs
	case *pb.SubmitForTaskRequest: // a request with a job file has no spec
		job := i.server.LocalState().Job(resp.(*pb.SubmitForTaskResponse).GetJobId())
		submitted = append(submitted, &pb.SubmitJobRequest{Spec: cmp.Or(job.GetSpec(), req.Spec)})
	}
	var recorded map[string]bool
	for _, job := range submitted {
		for _, role := range subjobs.Roles(job.GetSpec()) {
			for _, in := range role.Inputs {
				name := in.GetArtifact().GetName()
				if writerOf(i.server.LocalState(), name) == "" || recorded[name] {
					continue
				}
				if recorded == nil {
					recorded = map[string]bool{}
				}
				recorded[name] = true
				i.recordWrittenFileInput(ctx, method, in.Artifact)
			}
		}
	}
}

func (i *callInterceptor) recordWrittenFileInput(ctx context.Context, method string, ref *pb.ArtifactRef) {
	st := i.server.LocalState()
	if st.FindArtifactVersion(ref) == nil {
		return
	}
	l := i.newCallLine(ctx, method)
	l.Job, l.Queue = writerOf(st, ref.Name), st.Artifact(ref.Name).GetQueue()
	l.Object = jobspec.FormatArtifact(ref) + " as an input"
	l.Outcome = outcomeName(fault.Kind(nil))
	i.log.RecordCall(l)
}
