package access

import (
	"iter"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// maxOwnJobCandidates limits the jobs that OwnJobID examines.
const maxOwnJobCandidates = 10_000

// NamesJobOfOtherUser reports whether ref is a name, and job is a batch job that user does not own.
// job is the result of looking up ref, and may be nil. IDs, job numbers and the names of services
// mean the same for every user.
func NamesJobOfOtherUser(ref string, job *pb.Job, user string) bool {
	if job == nil || job.User == user || state.IsService(job) || state.IsReplica(job) {
		return false
	}
	name, _, _ := strings.Cut(ref, "_")
	_, isNumber := state.ParseJobNumber(name)
	return !isNumber && job.Id != ref && job.Id != name
}

// OwnJobID returns the ID that ref means for user, if a lookup that ignores owners has selected
// another user's job. That ID belongs to the user's newest job with the same name in the same
// queue. For NAME_N, the result is the ID of child N of that job, and the child may not exist.
// OwnJobID returns "" if the selected job stands.
//
// jobsNamed iterates over the jobs with a name, newest first.
func OwnJobID(ref string, selected *pb.Job, user string, jobsNamed func(string) iter.Seq[*pb.Job]) string {
	if !NamesJobOfOtherUser(ref, selected, user) {
		return ""
	}
	name, _, _ := strings.Cut(ref, "_")
	queue := state.JobQueue(selected.Spec)
	examined := 0
	for job := range jobsNamed(name) {
		if job.User == user && state.JobQueue(job.Spec) == queue && !state.IsService(job) {
			return job.Id + ref[len(name):]
		}
		examined++
		if examined == maxOwnJobCandidates {
			break
		}
	}
	return ""
}
