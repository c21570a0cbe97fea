// Package elastic chooses the GPU count and nodes of each elastic job. It minimizes
// mean completion time, and resizes a job only if the gain outweighs the cost of a restart.
//
// Decisions use the step times and progress that jobs report.
// The caller passes the GPUs available to elastic jobs, one call per class of identical devices, and
// checks queues, quotas and memory itself. The package is pure, and the caller stores its state.
// DESIGN.md describes the method.
package elastic

// JobLimits holds the GPU counts that a job accepts.
type JobLimits struct {
	MinGPUs int // at least 1
	MaxGPUs int // 0 means no limit
}

// NodeGPUs is a number of GPUs on one node.
type NodeGPUs struct {
	Node string // node ID
	GPUs int
}

// Job is the state of one elastic job at the time of a decision.
type Job struct {
	ID             string
	Limits         JobLimits
	Curve          *SpeedCurve // speed by size, from the job's reports; never nil
	DoneSteps      float64     // completed steps, normalized to the initial batch size
	RemainingSteps float64     // normalized like DoneSteps; negative if unknown
	PeakGPUs       int         // most GPUs that the job has run on; 0 if it has never run
	RestartS       float64     // cost of a restart, seconds
	SinceS         float64     // seconds since the last allocation change, or since submission
	Rescued        bool        // Allocation.Rescued of the current allocation
	Held           []NodeGPUs  // current allocation, in rank order; nil if pending
}

// Node is a host and the number of its GPUs available to elastic jobs, including GPUs that these
// jobs already use.
type Node struct {
	ID   string
	GPUs int
}

// Allocation is the GPUs assigned to one job.
type Allocation struct {
	JobID   string
	Parts   []NodeGPUs // in rank order; nil if the job gets no GPUs
	Changed bool       // Parts differs from Job.Held, so the job starts, restarts or stops
	Rescued bool       // the job was pending for Policy.StarvedS and its turn has not ended
}

func (j *Job) heldGPUs() int {
	n := 0
	for _, p := range j.Held {
		n += p.GPUs
	}
	return n
}
