package simulate

import (
	"container/heap"
	"context"
	"fmt"
	"time"

	"llmos/fsm"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/server/scheduler"
	"llmos/server/schedulerinput"
)

// simulation holds the state of a running simulation.
type simulation struct {
	opts Options
	jobs []*simulatedJob // sorted by submit time
	byID map[string]*simulatedJob

	machine    *fsm.FSM
	index      uint64
	controller *controller.Controller
	now        time.Duration // virtual time since the start of the trace

	agents            map[string]*simulatedAgent
	agentsWithReports []*simulatedAgent // agents with queued reports, in order of first report
	completions       completionHeap
	nextJob           int // index of the next job to submit
	unfinished        int // jobs that have not ended
	stats             *statsRecorder
}

const (
	clusterID       = "c-51a51a51a51a"
	startUnixMS     = 1_700_000_000_000         // Unix milliseconds at virtual time 0
	forever         = 20 * 365 * 24 * time.Hour // disables heartbeats and timeouts
	jobRetention    = time.Hour                 // how long finished jobs stay in the state
	maxRetainedJobs = 512
	planInterval    = time.Minute // between periodic scheduler passes while jobs are pending
	jobNamePrefix   = "sim"
)

func newSimulation(ctx context.Context, o Options, p Policy) (*simulation, error) {
	w := &simulation{opts: o, machine: fsm.New(), agents: map[string]*simulatedAgent{}, byID: map[string]*simulatedJob{}}
	for i, t := range shuffleSimultaneousJobs(o.Jobs, o.Seed) {
		w.jobs = append(w.jobs, newSimulatedJob(i, t))
	}
	if err := w.applyCommand(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{
		Meta: &pb.ClusterMeta{ClusterId: clusterID, Name: "simulated", StateVersion: fsm.StateVersion, CreatedMs: startUnixMS}}}}); err != nil {
		return nil, err
	}
	if err := w.configurePolicyAndQueues(p); err != nil {
		return nil, err
	}
	w.controller = controller.New(controller.Config{LeaderID: "s-simulated", UnreachableAfter: forever, HeartbeatInterval: forever,
		JobRetention: jobRetention, MaxRetainedJobs: maxRetainedJobs, RequestRetention: jobRetention, CollectInterval: jobRetention,
		VerifyInterval: forever, VerifyEntries: 1 << 60, PlanInterval: planInterval}, w.machine.State(), 0)
	w.stats = newStatsRecorder(o.Nodes, w.jobs)
	for i := range o.Nodes {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		a := newSimulatedAgent(w, i, &o.Nodes[i])
		w.agents[a.node.Id] = a
		w.controller.Step(controller.SessionOpened{NodeID: a.node.Id, Session: 1,
			Hello: &pb.Hello{Node: a.node, Protocol: compat.ProtocolVersion, ClusterId: clusterID}}, 0)
	}
	if err := w.runUntilIdle(ctx); err != nil {
		return nil, err
	}
	return w, w.dropInfeasibleJobs()
}

// configurePolicyAndQueues stores the policy and the trace's queues in the state.
func (s *simulation) configurePolicyAndQueues(p Policy) error {
	if err := s.applyCommand(&pb.Command{Op: &pb.Command_SetSchedulerConfig{
		SetSchedulerConfig: &pb.SetSchedulerConfig{Config: p.Config}}}); err != nil {
		return fmt.Errorf("cannot set the scheduling policy: %w", err)
	}
	set := &pb.SetQueues{}
	seen := map[string]bool{"": true, "default": true}
	for _, j := range s.jobs {
		if !seen[j.trace.Queue] {
			seen[j.trace.Queue] = true
			set.Queues = append(set.Queues, &pb.Queue{Name: j.trace.Queue, Weight: 1})
		}
	}
	if len(set.Queues) == 0 {
		return nil
	}
	if err := s.applyCommand(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: set}}); err != nil {
		return fmt.Errorf("cannot create the queues of the trace: %w", err)
	}
	return nil
}

// dropInfeasibleJobs counts and removes the jobs that do not fit the empty cluster, which would
// stay pending forever.
func (s *simulation) dropInfeasibleJobs() error {
	nodes := schedulerinput.NodesAtFullCapacity(s.machine.State())
	fits := map[string]bool{}
	possible := s.jobs[:0:0]
	for _, j := range s.jobs {
		key := j.shapeKey()
		ok, known := fits[key]
		if !known {
			ok = scheduler.CheckFeasible(schedulerinput.JobFromSpec(j.buildSpec(s.opts)), nodes).Text == ""
			fits[key] = ok
		}
		if ok {
			possible = append(possible, j)
			continue
		}
		s.stats.infeasible++
	}
	s.jobs, s.unfinished = possible, len(possible)
	s.stats.mix, s.stats.sampleInterval = typicalTaskMix(possible), fragmentationSampleInterval(possible)
	if s.unfinished == 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "none of the %d jobs fits on the cluster", s.stats.infeasible).
			Hint("check the GPU models and the size of the nodes").At("nodes", 0)
	}
	return nil
}

// run advances from event to event until every job has finished.
func (s *simulation) run(ctx context.Context) error {
	last := time.Duration(0) // the last time that a job was running or still to be submitted
	for s.unfinished > 0 {
		if err := ctx.Err(); err != nil {
			return err
		}
		at, ok := s.controller.NextTick()
		if s.nextJob < len(s.jobs) {
			if t := s.jobs[s.nextJob].submit; !ok || t < at {
				at, ok = t, true
			}
		}
		if len(s.completions) > 0 {
			if t := s.completions[0].at; !ok || t < at {
				at, ok = t, true
			}
		}
		if len(s.completions) > 0 || s.nextJob < len(s.jobs) {
			last = at
		}
		if !ok || at-last > maxStallDuration {
			return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the simulation stalled with %d unfinished jobs: %s", s.unfinished, s.explainFirstPending()).
				Hint("this is a bug in the scheduler; report it together with the trace")
		}
		s.advanceClock(max(at, s.now))
		s.submitDueJobs()
		s.completeDueAttempts()
		if err := s.runUntilIdle(ctx); err != nil {
			return err
		}
		s.sampleFragmentation()
		s.opts.Progress(len(s.jobs)-s.unfinished, len(s.jobs))
	}
	return nil
}

func (s *simulation) advanceClock(at time.Duration) {
	s.stats.accumulateUntil(at)
	s.now = at
	s.controller.Tick(at)
}

// submitDueJobs submits all jobs that are due, in one log entry.
func (s *simulation) submitDueJobs() {
	var due []*simulatedJob
	var commands []*pb.Command
	for s.nextJob < len(s.jobs) && s.jobs[s.nextJob].submit <= s.now {
		j := s.jobs[s.nextJob]
		s.nextJob++
		due = append(due, j)
		commands = append(commands, &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: j.buildSpec(s.opts), User: j.trace.User}}})
	}
	if len(due) == 0 {
		return
	}
	for i, r := range s.applyEntry(commands) {
		j := due[i]
		if r.GetFault() != nil { // for example, too many pending jobs
			s.stats.rejected++
			s.unfinished--
			continue
		}
		s.byID[r.JobId] = j
		s.stats.recordSubmit(j)
	}
	s.controller.Step(controller.StateChanged{State: s.machine.State()}, s.now)
}

// completeDueAttempts queues success reports for the attempts that finish now.
func (s *simulation) completeDueAttempts() {
	for len(s.completions) > 0 && s.completions[0].at <= s.now {
		e := heap.Pop(&s.completions).(completion)
		if e.attempt.ended {
			continue
		}
		e.attempt.ended = true
		for _, t := range e.attempt.tasks {
			t.agent.queueReport(s, &pb.TaskReport{TaskId: t.id, Epoch: e.attempt.epoch, State: pb.TaskState_TASK_STATE_SUCCEEDED})
		}
		s.finishJob(e.attempt)
	}
}

// runUntilIdle executes the controller's effects until none are left at the current time.
func (s *simulation) runUntilIdle(ctx context.Context) error {
	for range maxRoundsPerInstant {
		s.flushReports()
		effects := s.controller.Ready()
		if len(effects) == 0 && len(s.agentsWithReports) == 0 {
			return s.machine.Diverged()
		}
		for _, effect := range effects {
			if err := ctx.Err(); err != nil {
				return err
			}
			switch e := effect.(type) {
			case controller.ProposeCommands:
				results := s.applyEntry(e.Commands)
				s.controller.Step(controller.StateChanged{State: s.machine.State()}, s.now)
				s.controller.Step(controller.ProposalDone{ID: e.ID, Results: results}, s.now)
			case controller.SendMessage:
				s.agents[e.NodeID].handleMessage(s, e.Message)
			case controller.CloseSession:
				return fault.Of(e.Fault)
			}
		}
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "the control loop did not converge at simulated time %s", s.now).
		Hint("this is a bug in the scheduler; report it together with the trace")
}

func (s *simulation) flushReports() {
	agents := s.agentsWithReports
	s.agentsWithReports = nil
	for _, a := range agents {
		a.seq++
		s.controller.Step(controller.ReportsReceived{NodeID: a.node.Id, Session: 1, Seq: a.seq, Reports: a.reports}, s.now)
		a.reports = nil
	}
}

func (s *simulation) applyEntry(commands []*pb.Command) []*pb.Result {
	s.index++
	return s.machine.Apply(s.index, &pb.Entry{TimeMs: startUnixMS + s.now.Milliseconds(), Proposer: "s-simulated", Commands: commands})
}

// applyCommand applies one command. A fault in the result is returned as an error.
func (s *simulation) applyCommand(command *pb.Command) error {
	r := s.applyEntry([]*pb.Command{command})[0]
	if f := r.GetFault(); f != nil {
		return fault.Of(f)
	}
	return s.machine.Diverged()
}

// explainFirstPending returns the reason why the first pending job is pending.
func (s *simulation) explainFirstPending() string {
	for j := range s.machine.State().UnfinishedJobs() {
		if j.State == pb.JobState_JOB_STATE_PENDING {
			reason := s.controller.Explain(j.Id).GetReason()
			return fmt.Sprintf("job %s is pending: %s", s.byID[j.Id].trace.Name, reason)
		}
	}
	return "no job is pending"
}

// simulatedJob tracks one trace job during a simulation.
type simulatedJob struct {
	trace            TraceJob
	number           int
	user             int // index into statsRecorder.users
	submit           time.Duration
	work             time.Duration
	checkpointedWork time.Duration // work completed as of the last checkpoint
	firstRun         time.Duration // negative until the job first runs
	finished         time.Duration
	allocatedTime    time.Duration // time with devices allocated, over all attempts
	attempts         int
	jobSeconds       float64 // statsRecorder.jobSeconds at submit; once finished, the increase since
}

func newSimulatedJob(number int, t TraceJob) *simulatedJob {
	return &simulatedJob{trace: t, number: number, submit: time.Duration(t.Submit) * time.Millisecond,
		work: time.Duration(t.Duration) * time.Millisecond, firstRun: -1}
}

func (j *simulatedJob) shapeKey() string {
	t := &j.trace
	return fmt.Sprint(t.Tasks, t.GPUs, t.GPUMilli, t.CPUMilli, t.MemoryBytes, t.Models)
}

// defaultPriority is the priority of a job file that sets none.
const defaultPriority = 50

// buildSpec returns the job spec that a user would submit for this job.
func (j *simulatedJob) buildSpec(o Options) *pb.JobSpec {
	t := &j.trace
	r := &pb.Resources{CpuMilli: t.CPUMilli, MemoryBytes: t.MemoryBytes, Gpus: int32(t.GPUs)}
	if t.GPUs > 0 && t.GPUMilli < 1000 {
		r.GpuShareMilli = int32(t.GPUMilli)
	}
	switch len(t.Models) {
	case 0:
	case 1:
		r.GpuModel = t.Models[0]
	default:
		r.GpuModels = t.Models
	}
	return &pb.JobSpec{GenerateName: jobNamePrefix, Kind: pb.JobKind_JOB_KIND_BATCH, Queue: t.Queue, Priority: defaultPriority,
		CheckpointEveryMs: max(0, o.Checkpoint.Milliseconds()), RestartMs: o.Restart.Milliseconds(),
		Roles: []*pb.RoleSpec{{Name: "worker", Count: int32(t.Tasks), Command: []string{"true"}, Resources: r}}}
}
