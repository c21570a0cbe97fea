package admission

import (
	"cmp"

	"llmos/fsm/state"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
)

// This file rejects runs that could write one output path at the same time. Such runs would store
// each other's files.

const ownDirectoryHint = "to give each run its own directory, use --code upload or set code: upload"

// checkOwnOutputs rejects a job whose own runs could overlap in an output.
func (c *check) checkOwnOutputs() *pb.Fault {
	if c.Reorders && findOwnOverlap(c.Source.Spec) != nil { // the change is not the cause
		return nil
	}
	overlap := findOwnOverlap(c.Spec)
	if overlap == nil {
		return nil
	}
	return c.reject(pb.ErrorKind_ERROR_KIND_INVALID, overlap.field, overlap.hint,
		"runs would overwrite each other's output %s, because they share the working directory and can run at the same time", overlap.path)
}

// An ownOverlap is an output that several runs of one job could write at the same time.
type ownOverlap struct{ path, field, hint string }

func findOwnOverlap(spec *pb.JobSpec) *ownOverlap {
	if paths := state.SharedOutputPaths(spec.EachCheckpoint); len(paths) > 0 {
		return &ownOverlap{paths[0], subjobs.EachCheckpointField + ".outputs", "to give each evaluation its own directory, omit its workdir or set code: upload"}
	}
	paths := state.SharedOutputPaths(spec)
	switch {
	case len(paths) == 0:
		return nil
	case spec.Array != nil && spec.Array.Parallel != 1 && indices.Of(spec.Array).Count() > 1:
		return &ownOverlap{paths[0], "outputs", ownDirectoryHint + "; to start one run at a time, use --parallel 1"}
	case spec.Cron.GetOverlap() == pb.CronOverlap_CRON_OVERLAP_ALLOW:
		return &ownOverlap{paths[0], "outputs", ownDirectoryHint + "; to start one run at a time, use --overlap skip"}
	}
	return nil
}

// checkOtherOutputs rejects a job that could overlap in an output with an unfinished job. It considers
// only the jobs of the same owner or queue, so that one team can neither see nor block another's jobs.
func (c *check) checkOtherOutputs() *pb.Fault {
	if c.Spec.Cron != nil { // each run is admitted when it is due
		return nil
	}
	var earlier map[string]bool
	for _, name := range state.SharedOutputPaths(c.Spec) {
		for id := range c.State.OutputWriters(name) {
			other := c.State.Job(id)
			if other.User != c.Owner && state.JobQueue(other.Spec) != c.queue || c.isSameJob(other) {
				continue
			}
			if earlier == nil {
				earlier = c.findEarlierJobs(c.Spec)
			}
			if earlier[id] || c.isSameSingleton(other) || c.Reorders && c.findEarlierJobs(other.Spec)[c.Source.Id] {
				continue
			}
			return c.reject(pb.ErrorKind_ERROR_KIND_INVALID, "outputs", ownDirectoryHint+"; to wait for the other job, use --after "+id+":any",
				"the output %s overlaps an output of job %s, which has not finished, so the jobs would store each other's files", name, id)
		}
	}
	return nil
}

// isSameJob reports whether other is the job that changes, that job's array, or a run of the same cron
// job. checkOwnOutputs covers those jobs.
func (c *check) isSameJob(other *pb.Job) bool {
	if !c.Reorders && c.Origin != CronRun {
		return false
	}
	return cmp.Or(other.Parent, other.Id) == cmp.Or(c.Source.Parent, c.Source.Id)
}

// isSameSingleton reports whether the job is a singleton that waits for other.
func (c *check) isSameSingleton(other *pb.Job) bool {
	return c.Spec.Singleton && other.User == c.Owner && state.IsSameSingleton(c.Spec, other.Spec)
}

// findEarlierJobs follows the dependencies of a job. The result is true for each job that finishes
// completely before any run of the job starts.
func (c *check) findEarlierJobs(spec *pb.JobSpec) map[string]bool {
	type visit struct {
		spec        *pb.JobSpec
		hasFinished bool // otherwise, only some run is known to have started
	}
	earlier := map[string]bool{}
	for queue := []visit{{spec: spec}}; len(queue) > 0; queue = queue[1:] {
		from := queue[0]
		for _, d := range from.spec.After {
			hasFinished := !d.Started && (from.hasFinished || !d.Each)
			known, isVisited := earlier[d.Job]
			if isVisited && (known || !hasFinished) {
				continue
			}
			earlier[d.Job] = hasFinished
			if job := c.State.Job(d.Job); job != nil && !state.IsJobFinished(job.State) {
				queue = append(queue, visit{job.Spec, hasFinished})
			}
		}
	}
	return earlier
}
