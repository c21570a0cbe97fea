package jobsubmit

import (
	"cmp"
	"strings"

	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/server/jobspec"
)

// scheduleFlags holds the flags that control when and where a job runs. The flags override a job
// file.
type scheduleFlags struct {
	Queue            string
	priority         string
	after            []string
	array            string
	cron             string
	timeZone         string
	overlap          string
	timeLimit        string
	expected         string
	deadline         string
	checkpoint       string
	checkpointPath   string
	checkpointMemory string
	resume           string
	store            string
	reservation      string
	where            string
	within           string
	notify           string
	may              []string
}

func (s *scheduleFlags) addFlags(f *pflag.FlagSet) {
	f.StringVar(&s.Queue, "queue", "", "submit the job to `QUEUE`, such as vision/detection (default: the queue that \"llmos context queue\" shows)")
	f.StringVar(&s.priority, "priority", "normal", "schedule the job with this `PRIORITY`: low, normal, high, urgent, or a number from 0 to 100")
	f.StringArrayVar(&s.after, "after", nil, "start only after `JOB` succeeds (repeatable); JOB:any accepts any outcome, and JOB:failed waits for a failure; with JOB:each, each array index waits for the same index of JOB")
	f.StringVar(&s.array, "array", "", "run one job for each of these `INDICES`, as a job array; for example, 100 runs the indices 0 to 99, and 1-5,8 runs 1 to 5 and 8; to run at most 4 jobs at a time, append %4, as in 100%4")
	f.StringVar(&s.cron, "cron", "", "run the job repeatedly on a cron `SCHEDULE`, such as '0 3 * * *' or @daily")
	f.StringVar(&s.timeZone, "time-zone", "", "interpret the cron schedule in this time `ZONE`, such as Europe/Berlin (default: UTC)")
	f.StringVar(&s.overlap, "overlap", "skip", "apply this `POLICY` when a cron run is due while the previous run is unfinished: skip (the new run), allow (both runs) or replace (the previous run)")
	f.StringVar(&s.timeLimit, "time-limit", "", "stop the job and mark it as failed after it has run for `DURATION`, such as 2h (default: no limit)")
	f.StringVar(&s.expected, "expected", "", "give the scheduler an estimate that the job runs for `DURATION`, such as 4h; the job is not stopped if it runs longer")
	f.StringVar(&s.deadline, "deadline", "", "`TIME` by which the job should finish, such as 2026-12-01T08:00; a job that is about to miss its deadline starts before your other jobs of the same priority")
	f.StringVar(&s.checkpoint, "checkpoint", "", "declare that the job saves a checkpoint every `DURATION`, such as 10m, so that the scheduler can estimate the work lost by preemption")
	f.StringVar(&s.checkpointMemory, "checkpoint-memory", "", "keep checkpoints in memory, and replicate a checkpoint to another node's memory every `DURATION`, such as 30s")
	f.StringVar(&s.checkpointPath, "checkpoint-path", "", "collect the checkpoints that the job writes to `DIR`, relative to the working directory (see \"llmos checkpoints --help\")")
	f.StringVar(&s.resume, "resume", "", "start from another job's checkpoint, given as `JOB[@STEP]`; without @STEP, use the latest checkpoint; store:JOB[@STEP] reads the checkpoint from the job's store")
	f.StringVar(&s.store, "store", "", "copy the job's checkpoints and outputs to `LOCATION`, an s3:// URL or a directory that all nodes share (default: the store of the queue)")
	f.StringVar(&s.reservation, "reservation", "", "run the job on the capacity of the reservation `NAME` (see \"llmos reserve\")")
	f.StringVar(&s.where, "where", "", "run only on nodes that match `EXPRESSION`, such as 'gpu_model = H100-80GB and not rack = r7'")
	f.StringSliceVar(&s.may, "may", nil, "grant the tasks a `PERMISSION`; \"submit\" lets tasks submit jobs to the same queue, and \"manage\" also lets them manage your jobs there")
	f.StringVar(&s.within, "within", "", "place all tasks in the same topology `DOMAIN`: node, rack, zone or another node label")
	f.StringVar(&s.notify, "notify", "", "send the job's events to your notification `DESTINATION[:EVENTS]`, such as team:failed,stalled (default event: finished; see \"llmos notify\")")
}

// applyToSpec applies the flags that the user set to spec.
func (s *scheduleFlags) applyToSpec(a *clibase.App, set ChangedFlags, spec *pb.JobSpec) (errs jobspec.ErrorList) {
	fault := func(err error, field string) {
		if err != nil {
			errs = append(errs, clibase.ErrorAtField(err, field))
		}
	}
	saving := cmp.Or(spec.Checkpoint, &pb.CheckpointSpec{})
	if set.Changed("checkpoint-path") || set.Changed("checkpoint-memory") {
		spec.Checkpoint = saving
	}
	for _, d := range []struct {
		flag, text, field string
		into              *int64
	}{
		{"time-limit", s.timeLimit, "time_limit", &spec.TimeLimitMs}, {"expected", s.expected, "expected", &spec.ExpectedMs},
		{"checkpoint", s.checkpoint, "checkpoint.every", &spec.CheckpointEveryMs}, {"checkpoint-memory", s.checkpointMemory, "checkpoint.memory", &saving.MemoryEveryMs},
	} {
		if set.Changed(d.flag) {
			ms, err := jobspec.ParseDuration(d.text)
			fault(err, d.field)
			*d.into = ms
		}
	}
	if set.Changed("queue") {
		spec.Queue = s.Queue
	}
	if set.Changed("may") {
		spec.May = s.may
	}
	if set.Changed("reservation") {
		spec.Reservation = s.reservation
	}
	if set.Changed("priority") {
		p, err := jobspec.ParsePriority(s.priority)
		fault(err, "priority")
		subjobs.SetPriority(spec, p)
	}
	if set.Changed("deadline") {
		ms, err := jobspec.ParseTime(s.deadline, a.Location)
		fault(err, "deadline")
		spec.DeadlineMs = ms
	}
	s.applyCronFlags(set, spec, fault)
	if set.Changed("array") {
		array, err := jobspec.ParseArray(s.array)
		fault(err, "array")
		spec.Array = jobspec.OverrideArray(spec.Array, array)
	}
	if set.Changed("after") {
		spec.After = nil
		for _, text := range s.after {
			dep, err := jobspec.ParseDependency(text)
			fault(err, "after")
			spec.After = append(spec.After, dep)
		}
	}
	if set.Changed("checkpoint-path") {
		saving.Path = s.checkpointPath
	}
	if set.Changed("resume") {
		fault(jobspec.SetResume(spec, s.resume), "resume")
	}
	if set.Changed("store") {
		spec.Store = s.store
	}
	if set.Changed("notify") {
		notify, err := jobspec.ParseNotify(s.notify)
		fault(err, "notify")
		spec.Notify = notify
	}
	s.applyPlacementFlags(set, spec, fault)
	return errs
}

// applyCronFlags applies --cron, --time-zone and --overlap to spec.
func (s *scheduleFlags) applyCronFlags(set ChangedFlags, spec *pb.JobSpec, fault func(error, string)) {
	if set.Changed("cron") {
		spec.Cron = &pb.CronSpec{Schedule: s.cron}
	}
	for _, flag := range []string{"time-zone", "overlap"} {
		if set.Changed(flag) && spec.Cron == nil {
			fault(clibase.InvalidInputf("the job has no cron schedule").Hint("add a schedule, such as --cron '0 3 * * *'"), "cron."+strings.ReplaceAll(flag, "-", "_"))
			return
		}
	}
	if set.Changed("time-zone") {
		spec.Cron.TimeZone = s.timeZone
	}
	if set.Changed("overlap") {
		overlap, err := jobspec.ParseCronOverlap(s.overlap)
		fault(err, "cron.overlap")
		spec.Cron.Overlap = overlap
	}
}

// applyPlacementFlags applies --where and --within to spec.
func (s *scheduleFlags) applyPlacementFlags(set ChangedFlags, spec *pb.JobSpec, fault func(error, string)) {
	if !set.Changed("where") && !set.Changed("within") {
		return
	}
	if spec.Placement == nil {
		spec.Placement = &pb.PlacementSpec{}
	}
	if set.Changed("within") {
		spec.Placement.Within = s.within
	}
	if set.Changed("where") {
		e, err := jobspec.ParseWhere(s.where)
		fault(err, "where")
		spec.Placement.Where = e
	}
}
