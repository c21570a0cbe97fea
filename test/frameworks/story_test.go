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
	"llmos/test/rig"
)

const (
	newVersion  = "upgraded" // value of main.version in the upgraded binary
	lastAttempt = 3          // the first attempt, plus one each for the killed rank and the lost host
	goesOn      = 3          // number of training steps that prove that training continues
	stopWithin  = 20 * time.Second
	patience    = time.Minute
	killRank    = 1
)

// story runs one training job through four failures in order. A rank's agent is killed and
// restarted, the agent of rank 0 is upgraded, a rank is killed, and the host of rank 0 is lost.
type story struct {
	ctx     context.Context
	t       *testing.T
	c       *rig.Cluster
	cl      *client.Client
	example example
	id      string
	upgrade string // path of the upgraded binary
	trail   *rig.LeakChecker
	first   string // log of the first attempt

	views  chan *pb.JobView // holds the latest view of the job
	newest *pb.JobView
	over   chan error
}

// begin submits the example job and starts watching it.
func (e example) begin(ctx context.Context, t *testing.T, c *rig.Cluster) *story {
	t.Helper()
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cl.Close() })
	answer, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: t.Name(), Spec: e.spec(t)})
	if err != nil {
		t.Fatal(err)
	}
	s := &story{ctx: ctx, t: t, c: c, cl: cl, example: e, id: answer.JobId, trail: c.NewLeakChecker(answer.JobId),
		views: make(chan *pb.JobView, 1), over: make(chan error, 1)}
	ctx, cancel := context.WithCancel(ctx)
	t.Cleanup(cancel)
	go func() {
		s.over <- cl.WatchJob(ctx, s.id, func(v *pb.JobView) error {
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

func (s *story) view() *pb.JobView { return s.newest }

// until waits for a job view that satisfies ok. It fails the test if the job ends first.
func (s *story) until(what string, ok func(*pb.JobView) bool) {
	s.t.Helper()
	for {
		select {
		case s.newest = <-s.views:
		case <-s.ctx.Done():
			s.t.Fatalf("%s has no %s in time: %v\n%s", s.id, what, s.newest.GetJob(), s.causes())
		}
		if ok(s.newest) {
			return
		}
		if client.Finished(s.newest.GetJob().GetState()) {
			s.t.Fatalf("%s ended before there was %s: %s\n%s", s.id, what, s.newest.GetJob().GetReason(), s.causes())
		}
	}
}

// step returns the latest training step that rank 0 has reported.
func step(v *pb.JobView) int64 { return stepOf(v, 0) }

func stepOf(v *pb.JobView, rank int) int64 {
	for _, p := range v.GetProgress() {
		if p.Rank == int32(rank) {
			return p.Step
		}
	}
	return 0
}

// play injects each failure in turn and checks the job's recovery.
func (s *story) play() {
	s.until("progress", func(v *pb.JobView) bool { return v.GetJob().GetEpoch() == 1 && step(v) >= 1 })
	s.note()
	s.unharmed("the agent of rank 1 is killed and started again", 1, func(a *rig.Process) {
		a.Kill()
		s.start(a)
	})
	s.unharmed("the agent of rank 0 is upgraded", 0, func(a *rig.Process) {
		a.Stop(stopWithin)
		if err := a.ReplaceBinary(s.upgrade); err != nil {
			s.t.Fatal(err)
		}
		s.start(a)
		s.shown(a)
	})

	s.untilSafe(1)
	s.killProgram(s.view().GetTasks()[killRank].GetId())
	s.until("second attempt", func(v *pb.JobView) bool { return v.GetJob().GetEpoch() == 2 && step(v) > 0 })
	if want := fmt.Sprintf("rank %d (exited with code|was killed by signal) ", killRank); !regexp.MustCompile(want).MatchString(s.causes()) {
		s.t.Errorf("the cause of the first end does not match %q: %s", want, s.causes())
	}
	s.first = s.said(1) // read the log now, before one of its hosts is lost
	s.note()

	s.untilSafe(2)
	lost := s.agentOf(0)
	s.t.Logf("the host of rank 0 is lost at step %d", step(s.view()))
	lost.KillHost()
	s.until("third attempt", func(v *pb.JobView) bool { return v.GetJob().GetEpoch() == lastAttempt && step(v) > 0 })
	s.note()
	for _, task := range s.view().GetTasks() {
		if s.agent(task.GetNodeId()) == lost {
			s.t.Errorf("rank %d is on the host that was lost", task.GetRank())
		}
	}
	s.until("end", func(v *pb.JobView) bool { return client.Finished(v.GetJob().GetState()) })
	if job := s.view().GetJob(); job.GetState() != pb.JobState_JOB_STATE_SUCCEEDED || job.GetEpoch() != lastAttempt {
		s.t.Fatalf("the job ended as %v in attempt %d: %s\n%s", job.GetState(), job.GetEpoch(), job.GetReason(), s.said(int(job.GetEpoch())))
	}
	s.judge()
	s.gone("while the lost host is away")
	s.start(lost)
	if err := s.c.WaitReady(s.ctx); err != nil {
		s.t.Fatal(err)
	}
	s.gone("when the lost host is back")
}

// unharmed applies harm to a rank's agent and checks that the job is unaffected: the same processes
// keep making progress in the same attempt. Only the new agent can report that progress.
func (s *story) unharmed(what string, rank int, harm func(*rig.Process)) {
	s.t.Helper()
	before := s.processes()
	harm(s.agentOf(rank))
	now, err := pb.NewClusterServiceClient(s.cl).GetJob(s.ctx, &pb.GetJobRequest{JobId: s.id})
	if err != nil {
		s.t.Fatal(err)
	}
	at := stepOf(now, rank)
	s.until("step after "+what, func(v *pb.JobView) bool { return stepOf(v, rank) >= at+goesOn || v.GetJob().GetEpoch() > 1 })
	if epoch := s.view().GetJob().GetEpoch(); epoch != 1 {
		s.t.Fatalf("%s: the job is in attempt %d\n%s", what, epoch, s.causes())
	}
	if after := s.processes(); !maps.Equal(before, after) {
		s.t.Errorf("%s: the processes of the tasks were %v and are %v", what, before, after)
	}
	s.t.Logf("%s: %d processes go on at step %d", what, len(before), step(s.view()))
}

// shown waits until `llmos nodes` shows the upgraded version for a node.
func (s *story) shown(a *rig.Process) {
	s.t.Helper()
	s.eventually("llmos nodes to show the newer version of "+a.Name, func() (string, error) {
		out, err := s.c.Run(s.ctx, "nodes")
		for _, line := range strings.Split(out, "\n") {
			if strings.HasPrefix(line, a.Name+" ") && strings.Contains(line, newVersion) {
				return "", err
			}
		}
		return out, err
	})
}

// eventually polls missing until it returns an empty string, and fails the test on timeout.
func (s *story) eventually(what string, missing func() (string, error)) {
	s.t.Helper()
	deadline := time.Now().Add(patience)
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		text, err := missing()
		switch {
		case err != nil:
			s.t.Fatalf("%s: %v", what, err)
		case text == "":
			return
		case time.Now().After(deadline):
			s.t.Fatalf("%s: not within %s:\n%s", what, patience, text)
		}
		<-tick.C
	}
}

// untilSafe waits until a checkpoint of the given attempt is fully replicated on two nodes.
func (s *story) untilSafe(epoch uint64) {
	s.t.Helper()
	safe := func(v *pb.CheckpointView) bool {
		return v.Epoch == epoch && v.State == pb.CheckpointState_CHECKPOINT_STATE_GOOD &&
			!slices.ContainsFunc(v.Ranks, func(c *pb.Checkpoint) bool { return len(c.NodeIds) < 2 })
	}
	api := pb.NewClusterServiceClient(s.cl)
	s.until("checkpoint with a copy", func(v *pb.JobView) bool {
		list, err := api.ListCheckpoints(s.ctx, &pb.ListCheckpointsRequest{JobId: s.id})
		return err == nil && slices.ContainsFunc(list.GetCheckpoints(), safe)
	})
}

// gone checks that the job has left no process and no populated cgroup behind.
func (s *story) gone(when string) {
	s.t.Helper()
	if s.trail.Cgroups() == 0 {
		s.t.Errorf("no cgroup of a task was ever seen")
	}
	s.eventually("nothing to be left of "+s.id+" "+when, func() (string, error) { // a shim exits last, after it has reported the task's end
		left, err := s.trail.Leaks()
		return strings.Join(left, "\n"), err
	})
}

func (s *story) note() {
	s.t.Helper()
	if err := s.trail.RecordCgroups(); err != nil {
		s.t.Fatal(err)
	}
}

func (s *story) start(a *rig.Process) {
	s.t.Helper()
	if err := a.Start(); err != nil {
		s.t.Fatal(err)
	}
}

// agentOf returns the agent on a rank's node.
func (s *story) agentOf(rank int) *rig.Process { return s.agent(s.view().GetTasks()[rank].GetNodeId()) }

func (s *story) agent(node string) *rig.Process {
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
	s.t.Fatalf("no agent is node %s", node)
	return nil
}

// processes maps the PID of every process that has the job's environment to its task.
func (s *story) processes() map[int]string {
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
func (s *story) killProgram(task string) {
	s.t.Helper()
	killed := 0
	for pid, of := range s.processes() {
		args, _ := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline"))
		program, _, _ := strings.Cut(string(args), "\x00")
		if of == task && strings.HasPrefix(filepath.Base(program), "python") && syscall.Kill(pid, syscall.SIGKILL) == nil {
			killed++
		}
	}
	if killed == 0 {
		s.t.Fatalf("no Python of task %s runs", task)
	}
	s.t.Logf("rank %d is killed at step %d", killRank, step(s.view()))
}
