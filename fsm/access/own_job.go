package access

import (
	"iter"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// maxOwnJobCandidates limits the jobs that OwnJob examines.
const maxOwnJobCandidates = 10_000

// NamesJobOfOtherUser reports whether ref is a name, and job is a batch job that another user owns
// or wrote. job is the result of looking up ref, and may be nil. IDs, job numbers and the names of
// services mean the same for every user.
func NamesJobOfOtherUser(ref string, job *pb.Job, user string) bool {
	if job == nil || job.User == user && !HasOtherAuthor(job) || state.IsService(job) || state.IsReplica(job) {
		return false
	}
	name, _, _ := strings.Cut(ref, "_")
	_, isNumber := state.ParseJobNumber(name)
	return !isNumber && job.Id != ref && job.Id != name
}

// OwnJob returns the job that ref means for user, if a lookup that ignores owners has selected
// another user's job. The result is the newest job that the user wrote with the same name in the
// same queue, or else the newest such job that the user owns. For NAME_N, the result is the parent.
// OwnJob returns nil if the selected job stands.
//
// jobsNamed iterates over the jobs with a name, newest first.
func OwnJob(ref string, selected *pb.Job, user string, jobsNamed func(string) iter.Seq[*pb.Job]) *pb.Job {
	if !NamesJobOfOtherUser(ref, selected, user) {
		return nil
	}
	name, _, _ := strings.Cut(ref, "_")
	queue := state.JobQueue(selected.Spec)
	var given *pb.Job
	examined := 0
	for job := range jobsNamed(name) {
		if job.User == user && state.JobQueue(job.Spec) == queue && !state.IsService(job) {
			if !HasOtherAuthor(job) {
				return job
			}
			if given == nil && selected.User != user {
				given = job
			}
		}
		examined++
		if examined == maxOwnJobCandidates {
			break
		}
	}
	return given
}

// OwnJobID returns the ID that ref means if its name refers to own, the result of OwnJob. For
// NAME_N, that is the ID of child N, and the child may not exist. OwnJobID returns "" if own is nil.
func OwnJobID(ref string, own *pb.Job) string {
	if own == nil {
		return ""
	}
	name, _, _ := strings.Cut(ref, "_")
	return own.Id + ref[len(name):]
}
