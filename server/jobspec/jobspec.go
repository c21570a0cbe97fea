package jobspec

import (
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
)

// Limits and defaults for job files and specs. The limits keep one submission from filling the Raft
// log, the state or a node. Each limit is far above what a real job needs.
const (
	MaxFileBytes       = 1 << 20   // size of a job file
	maxNameBytes       = 48        // name of a job, role or port
	maxCommandArgs     = 50_000    // per role; a shell glob such as data/* can expand to many arguments
	maxArgBytes        = 128 << 10 // Linux limit for a single argument
	maxEnvVars         = 512       // per role
	maxEnvNameBytes    = 128
	maxEnvValueBytes   = 64 << 10
	maxLabels          = 64
	maxPathBytes       = 4096
	DefaultPriority    = limits.DefaultPriority
	minDurationMS      = 1000 // for time_limit and similar fields
	maxDurationMS      = 366 * 24 * 3600 * 1000
	maxCPUMilli        = 100_000_000 // per task: 100,000 cores
	minMemoryBytes     = 1 << 20     // for a task that requests memory
	maxMemoryBytes     = 1 << 50
	maxPIDs            = 4 << 20 // processes and threads per task; the Linux maximum
	minLogBytes        = 64 << 10
	maxLogBytes        = 64 << 30
	minLostAfterMS     = 100
	maxLostAfterMS     = 7 * 24 * 3600 * 1000
	minHungAfterMS     = 10_000  // nodes report task progress every 10 s
	minSlowAfterMS     = 180_000 // the time needed to confirm a straggler
	maxGraceMS         = 24 * 3600 * 1000
	minIdleAfterMS     = 1000
	maxIdleAfterMS     = 30 * 24 * 3600 * 1000
	DefaultRoleName    = "worker"
	PermissionSubmit   = "submit" // value of "may" that lets tasks submit jobs
	maxReportedErrors  = 100      // further errors are only counted
	maxCollectedErrors = 2_000    // checking stops, because aliases can repeat an error many times
	maxYAMLTokens      = 50_000
	maxYAMLNodes       = 50_000 // written values, and entries that merge keys copy
)

// Parse parses and validates a job file. name is the file's path. If the path is absolute, a
// relative workdir is resolved against the file's directory. An unnamed job is named after the
// file.
//
// A returned spec passes Validate. A returned error is an ErrorList with all errors.
func Parse(name string, src []byte) (*pb.JobSpec, error) {
	d := &decoder{path: name, lines: map[string]int{}}
	return d.parseJobFile(src)
}

func (d *decoder) parseJobFile(src []byte) (*pb.JobSpec, error) {
	root := d.parseTree(src)
	if root == nil {
		return nil, d.sortedErrors()
	}
	return d.completeJob(d.decodeJobFields(root))
}

// completeJob adds the derived values and the defaults to a decoded job, and validates the job.
func (d *decoder) completeJob(spec *pb.JobSpec) (*pb.JobSpec, error) {
	d.resolveJob(spec)
	ApplyDefaults(spec)
	d.validateSpec(spec)
	if err := d.sortedErrors(); err != nil {
		return nil, err
	}
	return spec, nil
}
