package api

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/jobreport"
)

// This file converts the request IDs of callers to stored keys, and finds earlier requests.

const requestIDHashBytes = 16 // hash bytes kept by taskScopedRequestID

// taskScopedRequestID converts a request ID chosen by a task to an ID that cannot collide with the
// IDs of other jobs' tasks.
func taskScopedRequestID(job, key string) string {
	sum := sha256.Sum256([]byte(key))
	return state.TaskRequestID(job, hex.EncodeToString(sum[:requestIDHashBytes]))
}

// userRequestID moves a user's request ID out of the namespaces that may belong to others.
func userRequestID(user, key string) string {
	if state.IsTaskRequestID(key) || strings.HasPrefix(key, state.UserRequestPrefix) {
		return state.UserScopedRequestID(user, key)
	}
	return key
}

func isRepeatedRequest(st *state.State, user, key string) bool {
	_, seen := state.FindUserRequest(st, user, key)
	return seen != nil
}

// getJobOfRequest returns the job that one of the caller's request IDs has submitted, and the request's record.
func (s *clusterService) getJobOfRequest(ctx context.Context, st *state.State, key string) (*pb.JobView, error) {
	record := findCallerRequest(ctx, st, key)
	if record == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "the request ID %s has submitted no job", fault.Quoted(key))
	}
	st, job, err := s.findLiveOrArchivedJob(ctx, st, record.JobId, access.ViewJobs)
	if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_NOT_FOUND {
		return &pb.JobView{Request: record}, nil
	}
	if err != nil {
		return nil, err
	}
	view := auth.RedactJobEnv(ctx, s.buildJobView(st, job))
	view.Request = record
	return view, nil
}

// findCallerRequest returns the record of one of the caller's request IDs, or nil.
func findCallerRequest(ctx context.Context, st *state.State, key string) *pb.RequestRecord {
	if key == "" {
		return nil
	}
	p := auth.FromContext(ctx)
	if p.ActsForJob() {
		return st.RequestRecord(taskScopedRequestID(st.Task(p.TaskID()).GetJobId(), key))
	}
	_, seen := state.FindUserRequest(st, p.UserID(), userRequestID(p.UserID(), key))
	return seen
}

// resolveNameBeforeRequest returns the ID of the job that ref selected before the caller's request
// with the given key. It returns ref if there is no such request or job.
func (s *clusterService) resolveNameBeforeRequest(ctx context.Context, st *state.State, ref, key string) (string, error) {
	request := findCallerRequest(ctx, st, key)
	if request == nil {
		return ref, nil
	}
	isVisible := auth.JobVisibilityFilter(ctx)
	isCandidate := func(job *pb.Job) bool { return job.SubmitIndex < request.Index && isVisible(job) }
	own, err := auth.PreferOwnJob(ctx, st, ref, isCandidate)
	if err != nil || own != ref || st.Job(ref) != nil {
		return own, err
	}
	name, _, _ := strings.Cut(ref, "_")
	for job := range st.JobsMatching(name) {
		if isCandidate(job) {
			return job.Id + ref[len(name):], nil
		}
	}
	_, job, err := jobreport.LoadArchivedJob(s.b.Archive(), st, ref, isCandidate)
	if err != nil {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the job archive: %w", err)
	}
	if job == nil {
		return ref, nil
	}
	return job.Id, nil
}
