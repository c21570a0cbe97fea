package frameworks

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	newVersion    = "upgraded" // value of main.version in the upgraded binary
	lastAttempt   = 3          // the first attempt, plus one each for the killed rank and the lost host
	progressSteps = 3          // number of training steps that prove that training continues
	stopTimeout   = 20 * time.Second
	killRank      = 1
)

// faultRun runs one training job through four failures in order. A rank's agent is killed and
// restarted, the agent of rank 0 is upgraded, a rank is killed, and the host of rank 0 is lost.
type faultRun struct {
	ctx         context.Context
	t           *testing.T
	c           *rig.Cluster
	cl          *client.Client
	example     example
	id          string
	upgrade     string // path of the upgraded binary
	leakChecker *rig.LeakChecker
	pacer       *pacer
	firstLog    string // log of the first attempt

	views    chan *pb.JobView // holds the latest view of the job
	newest   *pb.JobView
	watchErr chan error
}

// submit submits the example job and starts watching it.
func (e example) submit(ctx context.Context, t *testing.T, c *rig.Cluster) *faultRun {
	t.Helper()
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cl.Close() })
	spec := e.jobSpec(t)
	pacer := newPacer(t, spec)
	answer, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: t.Name(), Spec: spec})
	if err != nil {
		t.Fatal(err)
	}
	s := &faultRun{ctx: ctx, t: t, c: c, cl: cl, example: e, id: answer.JobId, leakChecker: c.NewLeakChecker(answer.JobId),
		pacer: pacer, views: make(chan *pb.JobView, 1), watchErr: make(chan error, 1)}
	ctx, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	go func() {
		s.watchErr <- cl.WatchJob(ctx, s.id, func(v *pb.JobView) error {
			select { // replace an unread view with the latest one
			case <-s.views:
			default:
			}
			s.views <- v
			return nil
		})
	}()
	return s
}

func (s *faultRun) jobView() *pb.JobView { return s.newest }

// waitForView waits for a job view that satisfies ok. It fails the test if the job ends first.
func (s *faultRun) waitForView(what string, ok func(*pb.JobView) bool) {
	s.t.Helper()
	for {
		select {
		case s.newest = <-s.views:
		case <-s.ctx.Done():
			s.t.Fatalf("timed out waiting for job %s to reach %q; the job is %v\n%s", s.id, what, s.newest.GetJob(), s.eventMessages())
		}
		if ok(s.newest) {
			return
		}
		if client.Finished(s.newest.GetJob().GetState()) {
			s.t.Fatalf("job %s ended before it reached %q: %s\n%s", s.id, what, s.newest.GetJob().GetReason(), s.eventMessages())
		}
	}
}

// latestStepOfRank0 returns the latest training step that rank 0 has reported.
func latestStepOfRank0(v *pb.JobView) int64 { return latestStepOfRank(v, 0) }

func latestStepOfRank(v *pb.JobView, rank int) int64 {
	for _, p := range v.GetProgress() {
		if p.Rank == int32(rank) {
			return p.Step
		}
	}
	return 0
}

// injectFailures injects each failure in turn and checks the job's recovery.
func (s *faultRun) injectFailures() {
	s.waitForView("progress", func(v *pb.JobView) bool { return v.GetJob().GetEpoch() == 1 && latestStepOfRank0(v) >= 1 })
	s.recordCgroups()
	s.checkJobUnaffectedByFault("the agent of rank 1 is killed and started again", 1, func(a *rig.Process) {
		a.Kill()
		s.startAgent(a)
	})
	s.checkJobUnaffectedByFault("the agent of rank 0 is upgraded", 0, func(a *rig.Process) {
		a.Stop(stopTimeout)
		if err := a.ReplaceBinary(s.upgrade); err != nil {
			s.t.Fatal(err)
		}
		s.startAgent(a)
		s.waitForUpgradedVersion(a)
	})

	s.waitForReplicatedCheckpoint(1)
	s.pacer.allowPercent(10) // the job trains during the failure
	s.killProgram(s.jobView().GetTasks()[killRank].GetId())
	s.pacer.allowPercent(20) // the second attempt saves a checkpoint
	s.waitForView("second attempt", func(v *pb.JobView) bool { return v.GetJob().GetEpoch() == 2 && latestStepOfRank0(v) > 0 })
	if want := fmt.Sprintf("rank %d (exited with code|was killed by signal) ", killRank); !regexp.MustCompile(want).MatchString(s.eventMessages()) {
		s.t.Errorf("the job's events have no match for %q: %s", want, s.eventMessages())
	}
	s.firstLog = s.attemptLog(1) // read the log now, before one of its hosts is lost
	s.recordCgroups()

	s.waitForReplicatedCheckpoint(2)
	lost := s.agentOfRank(0)
	s.t.Logf("the host of rank 0 is lost at step %d", latestStepOfRank0(s.jobView()))
	s.pacer.allowPercent(10) // the job trains during the failure
	lost.KillHost()
	s.waitForView("third attempt", func(v *pb.JobView) bool { return v.GetJob().GetEpoch() == lastAttempt && latestStepOfRank0(v) > 0 })
	s.recordCgroups()
	for _, task := range s.jobView().GetTasks() {
		if s.agentOnNode(task.GetNodeId()) == lost {
			s.t.Errorf("rank %d was placed on the lost host, want another host", task.GetRank())
		}
	}
	s.pacer.allowFinish()
	s.waitForView("end", func(v *pb.JobView) bool { return client.Finished(v.GetJob().GetState()) })
	if job := s.jobView().GetJob(); job.GetState() != pb.JobState_JOB_STATE_SUCCEEDED || job.GetEpoch() != lastAttempt {
		s.t.Fatalf("the job ended as %v in attempt %d (%s), want success in attempt 3\n%s", job.GetState(), job.GetEpoch(), job.GetReason(), s.attemptLog(int(job.GetEpoch())))
	}
	s.checkFirstAndLastAttemptLogs()
	s.waitForCleanup("while the lost host is away")
	s.startAgent(lost)
	if err := s.c.WaitReady(s.ctx); err != nil {
		s.t.Fatal(err)
	}
	s.waitForCleanup("when the lost host is back")
}

// checkJobUnaffectedByFault injects a fault into a rank's agent and checks that the job is unaffected: the
// same processes keep making progress in the same attempt. Only the new agent can report that
// progress.
func (s *faultRun) checkJobUnaffectedByFault(what string, rank int, inject func(*rig.Process)) {
	s.t.Helper()
	before := s.tasksByPID()
	s.pacer.allowPercent(10) // the job trains during the fault
	inject(s.agentOfRank(rank))
	now, err := pb.NewClusterServiceClient(s.cl).GetJob(s.ctx, &pb.GetJobRequest{JobId: s.id})
	if err != nil {
		s.t.Fatal(err)
	}
	at := latestStepOfRank(now, rank)
	s.pacer.allowPercent(10) // the new agent needs further steps to report
	s.waitForView("step after "+what, func(v *pb.JobView) bool {
		return latestStepOfRank(v, rank) >= at+progressSteps || v.GetJob().GetEpoch() > 1
	})
	if epoch := s.jobView().GetJob().GetEpoch(); epoch != 1 {
		s.t.Fatalf("after %s, the job is in attempt %d, want 1\n%s", what, epoch, s.eventMessages())
	}
	if after := s.tasksByPID(); !maps.Equal(before, after) {
		s.t.Errorf("after %s, the task processes are %v, want the original processes %v", what, after, before)
	}
	s.t.Logf("%s: %d processes go on at step %d", what, len(before), latestStepOfRank0(s.jobView()))
}

// waitForUpgradedVersion waits until `llmos nodes` shows the upgraded version for a node.
func (s *faultRun) waitForUpgradedVersion(a *rig.Process) {
	s.t.Helper()
	wait.NoError(s.t, func() error {
		out, err := s.c.Run(s.ctx, "nodes")
		if err != nil {
			return wait.Permanent(err)
		}
		for line := range strings.Lines(out) {
			if strings.HasPrefix(line, a.Name+" ") && strings.Contains(line, newVersion) {
				return nil
			}
		}
		return fmt.Errorf("llmos nodes printed %q, want the version %q for node %s", out, newVersion, a.Name)
	})
}

// waitForReplicatedCheckpoint waits until a checkpoint of the given attempt is fully replicated on
// two nodes. It polls, because a job that waits for its pacer sends no new views.
func (s *faultRun) waitForReplicatedCheckpoint(epoch uint64) {
	s.t.Helper()
	safe := func(v *pb.CheckpointView) bool {
		return v.Epoch == epoch && v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD &&
			!slices.ContainsFunc(v.Ranks, func(c *pb.Checkpoint) bool { return len(c.NodeIds) < 2 })
	}
	api := pb.NewClusterServiceClient(s.cl)
	wait.For(s.t, fmt.Sprintf("a checkpoint of attempt %d with a copy", epoch), func() bool {
		list, err := api.ListCheckpoints(s.ctx, &pb.ListCheckpointsRequest{JobId: s.id})
		return err == nil && slices.ContainsFunc(list.GetCheckpoints(), safe)
	})
}

// waitForCleanup checks that the job has left no process and no populated cgroup behind.
func (s *faultRun) waitForCleanup(when string) {
	s.t.Helper()
	if s.leakChecker.Cgroups() == 0 {
		s.t.Error("Cgroups() returned 0, want at least one recorded task cgroup")
	}
	wait.NoError(s.t, func() error { // a shim exits last, after it has reported the task's end
		left, err := s.leakChecker.Leaks()
		if err != nil {
			return wait.Permanent(err)
		}
		if len(left) > 0 {
			return fmt.Errorf("Leaks() of job %s returned %q %s, want none", s.id, left, when)
		}
		return nil
	})
}

func (s *faultRun) recordCgroups() {
	s.t.Helper()
	if err := s.leakChecker.RecordCgroups(); err != nil {
		s.t.Fatal(err)
	}
}

func (s *faultRun) startAgent(a *rig.Process) {
	s.t.Helper()
	if err := a.Start(); err != nil {
		s.t.Fatal(err)
	}
}

// agentOfRank returns the agent on a rank's node.
func (s *faultRun) agentOfRank(rank int) *rig.Process {
	return s.agentOnNode(s.jobView().GetTasks()[rank].GetNodeId())
}

func (s *faultRun) agentOnNode(node string) *rig.Process {
	s.t.Helper()
	nodes, err := pb.NewClusterServiceClient(s.cl).ListNodes(s.ctx, &pb.ListNodesRequest{})
	if err != nil {
		s.t.Fatal(err)
	}
	for _, n := range nodes.GetNodes() {
		for _, a := range s.c.Agents {
			if n.GetNode().GetId() == node && n.GetNode().GetName() == a.Name {
				return a
			}
		}
	}
	s.t.Fatalf("no agent runs node %s, want one", node)
	return nil
}

// tasksByPID maps the PID of every process that has the job's environment to its task.
func (s *faultRun) tasksByPID() map[int]string {
	s.t.Helper()
	entries, err := os.ReadDir("/proc")
	if err != nil {
		s.t.Fatal(err)
	}
	found := map[int]string{}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		env, _ := os.ReadFile(filepath.Join("/proc", entry.Name(), "environ"))
		for _, v := range strings.Split(string(env), "\x00") {
			if id, ok := strings.CutPrefix(v, "LLMOS_TASK_ID="); ok && strings.HasPrefix(id, s.id+".e") {
				found[pid] = id
			}
		}
	}
	return found
}

// killProgram sends SIGKILL to a task's training program, but not to the task's other processes.
func (s *faultRun) killProgram(task string) {
	s.t.Helper()
	killed := 0
	for pid, of := range s.tasksByPID() {
		args, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline"))
		program, _, _ := strings.Cut(string(args), "\x00")
		if of == task && strings.HasPrefix(filepath.Base(program), "python") && syscall.Kill(pid, syscall.SIGKILL) == nil {
			killed++
		}
	}
	if killed == 0 {
		s.t.Fatalf("found no Python process of task %s, want one", task)
	}
	s.t.Logf("rank %d is killed at step %d", killRank, latestStepOfRank0(s.jobView()))
}
