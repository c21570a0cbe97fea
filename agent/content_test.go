package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"llmos/agent/checkpoint"
	"llmos/agent/content"
	"llmos/agent/exec"
	"llmos/agent/serverconn"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// checkpointingTask returns a shell task that saves checkpoints under its private working
// directory.
func checkpointingTask(id, script string) *pb.Assignment {
	a := shellTask(id, script)
	a.Checkpoint = &pb.CheckpointSpec{Path: "ckpt"}
	return a
}

// TestTaskExitReportWaitsForCheckpointAck checks that the agent reports a task's final checkpoint
// first, and reports the task's exit only after the servers acknowledge that checkpoint.
func TestTaskExitReportWaitsForCheckpointAck(t *testing.T) {
	r := newTestAgent(t, t.TempDir())
	r.assignTasks(checkpointingTask("j-1.e1.r0", `trap 'n=7; `+saveStepScript+`exit 0' TERM; touch ready; while :; do sleep 0.02; done`))
	r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_RUNNING)
	ready := filepath.Join(r.site.TaskDir("j-1.e1.r0"), "work", "ready")
	wait.For(t, "the task to be ready", func() bool { _, err := os.Stat(ready); return err == nil })
	stopped := checkpointingTask("j-1.e1.r0", "")
	stopped.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	r.assignTasks(stopped)
	var seq uint64
	var saved *pb.CheckpointReport
	wait.For(t, "the checkpoint report", func() bool {
		if m := r.outbox.TakeReports(); m != nil {
			for _, report := range m.GetReports() {
				if report.GetState() == pb.TaskState_TASK_STATE_STOPPED {
					t.Fatal("the agent reported the task as stopped before the checkpoint was acknowledged, want the acknowledgment first")
				}
			}
			if seq = m.GetSeq(); len(m.GetCheckpoints()) > 0 {
				saved = m.GetCheckpoints()[0]
			}
		}
		return saved != nil
	})
	if c := saved.Checkpoint; c.Step != 7 || c.Name != "step-7" || c.JobId != "j-1" || c.Epoch != 1 || saved.Lost || c.Fault != "" {
		t.Errorf("checkpoint report = %v, want an intact checkpoint step-7 of job j-1, epoch 1", saved)
	}
	r.ackReports(seq)
	r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_STOPPED)
}

// TestRestartedAgentFindsNewCheckpoints checks that a restarted agent finds the checkpoints that a
// task saved while no agent was running.
func TestRestartedAgentFindsNewCheckpoints(t *testing.T) {
	dir := t.TempDir()
	gate := filepath.Join(dir, "gate")
	r := newTestAgent(t, dir)
	task := checkpointingTask("j-1.e1.r0", `n=1; `+saveStepScript+`while [ ! -e `+gate+` ]; do sleep 0.02; done; n=2; `+saveStepScript+`ln -s /etc/passwd ckpt/step-3`)
	r.assignTasks(task)
	r.waitForState("j-1.e1.r0", pb.TaskState_TASK_STATE_RUNNING)
	wait.For(t, "step 1 to be stored", func() bool { return len(r.content.Store.Refs()) == 1 })
	r.stopSupervisor()
	if err := os.WriteFile(gate, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	wait.For(t, "the task to end", func() bool { e, err := exec.ReadExit(r.site.TaskDir("j-1.e1.r0")); return err == nil && e != nil })
	r = newTestAgent(t, dir)
	r.assignTasks(task)
	steps, refused := map[int64]bool{}, ""
	wait.For(t, "reports of steps 1 and 2 and of a rejected checkpoint", func() bool {
		for _, report := range r.takeCheckpointReports(true) {
			if report.Checkpoint.Fault != "" {
				refused = report.Checkpoint.Name + ": " + report.Checkpoint.Fault
				continue
			}
			steps[report.Checkpoint.Step] = true
		}
		return steps[1] && steps[2] && refused != ""
	})
	if len(steps) != 2 || refused != "step-3: the checkpoint is a symbolic link that points outside the working directory" {
		t.Errorf("the agent saved the steps %v and rejected %q, want steps 1 and 2 saved and step-3 rejected as a symbolic link", steps, refused)
	}
}

// TestOnlyOneTaskScansSharedDirForCheckpoints runs several tasks in one working directory. The
// agent scans the directory for checkpoints only on behalf of the first task. Existing checkpoints
// are ignored, and checkpoints that another task announces are stored.
func TestOnlyOneTaskScansSharedDirForCheckpoints(t *testing.T) {
	shared := t.TempDir()
	for _, name := range []string{"ckpt/step-1", "elsewhere/two.pt"} {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(shared, name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(shared, name), []byte(name), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	r := newTestAgent(t, t.TempDir())
	script := `[ $RANK = 0 ] && { echo x > ckpt/.s; sleep 0.02; mv ckpt/.s ckpt/step-5; }; [ $RANK = 1 ] && { echo "@llmos checkpoint step=6 path=elsewhere/two.pt"; echo "@llmos checkpoint step=7 path=/etc/passwd"; }; true`
	var all []*pb.Assignment
	for _, id := range []string{"j-1.e1.r0", "j-1.e1.r1"} {
		a := checkpointingTask(id, script)
		a.Role.Workdir = shared
		all = append(all, a)
	}
	r.assignTasks(all...)
	got := map[string]bool{}
	wait.For(t, "three checkpoint reports", func() bool {
		for _, report := range r.takeCheckpointReports(true) {
			c := report.Checkpoint
			got[content.KeyFromProto(c).String()+" "+c.Name+" "+c.Fault] = true
		}
		return len(got) == 3
	})
	for _, want := range []string{"step 5 of rank 0 of j-1 step-5 ", "step 6 of rank 1 of j-1 two.pt ",
		"step 0 of rank 1 of j-1 passwd the task announced a checkpoint, but the path /etc/passwd is outside the working directory"} {
		if !got[want] {
			t.Errorf("checkpoint reports = %v, want them to include %q", got, want)
		}
	}
}

// resumingTask returns a task that succeeds only if its environment points to the expected resume
// checkpoint.
func resumingTask(c *pb.Checkpoint, from ...string) *pb.Assignment {
	a := shellTask("j-1.e2.r0", `test "$(cat "$LLMOS_RESUME")" = weights && test "$LLMOS_RESUME_STEP.$LLMOS_RESUME_RANK" = 5.0`)
	a.Resume = &pb.Holding{Checkpoint: c, Sources: checkpointSources(from...)}
	return a
}

// TestResumeUsesFirstIntactCheckpointReplica stages a checkpoint from another node, from the next
// node if a replica is corrupt, and from the local store. If no replica is intact, the task must
// not start and must report why.
func TestResumeUsesFirstIntactCheckpointReplica(t *testing.T) {
	good, c := newManagerWithCheckpoint(t, testCheckpointKey, "weights")
	truncated := func(t *testing.T) *content.Manager {
		t.Helper()
		dir := t.TempDir()
		v, err := content.NewManager(content.ManagerOptions{Dir: dir, Report: serverconn.NewOutbox().PutCheckpointReport, Log: discardLogger})
		if err != nil {
			t.Fatal(err)
		}
		v.Store.Reserve = 0
		storeCheckpoint(t, v, testCheckpointKey, "weights")
		truncateCheckpointFiles(t, v, dir, c)
		return v
	}
	t.Run("next source", func(t *testing.T) {
		r := newTestAgent(t, t.TempDir())
		r.peers["n-bad"], r.peers["n-good"] = truncated(t), good
		r.assignTasks(resumingTask(c, "n-bad", "n-good"))
		r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
		if _, held := r.content.Store.Ref(testCheckpointKey); !held {
			t.Error("the local store lacks the checkpoint after the resume, want the fetched checkpoint stored")
		}
		var spec exec.Spec
		data, err := os.ReadFile(filepath.Join(r.site.TaskDir("j-1.e2.r0"), "spec.json"))
		if err == nil {
			err = json.Unmarshal(data, &spec)
		}
		if into := filepath.Join(r.site.TaskDir("j-1.e2.r0"), "resume"); err != nil || !slices.Contains(spec.OwnedPaths, into) {
			t.Errorf("the task's OwnedPaths = %v, error %v; want them to include %s", spec.OwnedPaths, err, into)
		}
	})
	t.Run("another user", func(t *testing.T) { // The task can read the store's file but cannot write it.
		if os.Geteuid() != 0 {
			t.Skip("running a task as another user requires root")
		}
		dir := t.TempDir()
		for at := dir; at != filepath.Clean(os.TempDir()); at = filepath.Dir(at) {
			if err := os.Chmod(at, 0o711); err != nil {
				t.Fatal(err)
			}
		}
		r := newTestAgent(t, dir)
		r.peers["n-good"] = good
		a := resumingTask(c, "n-good")
		a.Role.User = "nobody"
		a.Role.Command = []string{"sh", "-c", `cat "$LLMOS_RESUME" && ! echo more >> "$LLMOS_RESUME" && rm "$LLMOS_RESUME"`}
		r.assignTasks(a)
		r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	})
	t.Run("own copy broken", func(t *testing.T) {
		dir := t.TempDir()
		r := newTestAgent(t, dir)
		r.peers["n-good"] = good
		storeCheckpoint(t, r.content, testCheckpointKey, "weights")
		truncateCheckpointFiles(t, r.content, filepath.Join(dir, checkpointsDirName), c)
		r.assignTasks(resumingTask(c, "n-good"))
		r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	})
	t.Run("no good copy", func(t *testing.T) {
		r := newTestAgent(t, t.TempDir())
		r.peers["n-bad"] = truncated(t)
		r.assignTasks(resumingTask(c, "n-bad"))
		report := r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED)
		want := fmt.Sprintf("cannot load the checkpoint to resume from: step 5 of rank 0: no source node can provide the content\nno good copy: read chunk 0 of %x: "+
			"integrity check failed: a data file is 1 bytes long, expected 7", c.ManifestSha256)
		if !report.ResumeFailed || report.Reason != want || !slices.Contains(report.BadCopyNodeIds, "n-bad") {
			t.Errorf("task report = %v, want a failed resume with the bad node n-bad and the reason %q", report, want)
		}
		if entries, err := os.ReadDir(filepath.Join(r.site.TaskDir("j-1.e2.r0"), "resume")); err == nil {
			t.Errorf("the resume directory exists with %v after the failed resume, want it removed", entries)
		}
	})
	t.Run("unknown", func(t *testing.T) {
		r := newTestAgent(t, t.TempDir())
		r.assignTasks(resumingTask(&pb.Checkpoint{JobId: "j-1", Step: 5}))
		if report := r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED); !report.ResumeFailed {
			t.Errorf("task report for an unknown checkpoint = %v, want ResumeFailed", report)
		}
	})
	t.Run("stopped meanwhile", func(t *testing.T) {
		r := newTestAgent(t, t.TempDir())
		fetching := make(chan struct{}, 1)
		r.fetch = func(ctx context.Context, _ content.FetchRequest) error {
			fetching <- struct{}{}
			<-ctx.Done()
			return ctx.Err()
		}
		a := resumingTask(c, "n-slow")
		r.assignTasks(a)
		wait.Receive(t, "the fetch to start", fetching, nil)
		stop := resumingTask(c, "n-slow")
		stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
		r.assignTasks(stop)
		if report := r.waitForState("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED); report.ResumeFailed || report.Reason != "stopped before it was started" {
			t.Errorf("task report = %v, want a stop before the start, without ResumeFailed", report)
		}
	})
}

// fetchFromPeers fetches content from the test's other content managers, in place of a network
// transfer between nodes.
func (r *testAgent) fetchFromPeers(ctx context.Context, p content.FetchRequest) error {
	if r.fetch != nil {
		return r.fetch(ctx, p)
	}
	var errs []error
	for _, from := range p.FallbackSources {
		v := r.peers[from.GetNodeId()]
		if v == nil {
			errs = append(errs, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s does not answer", from.GetNodeId()))
			continue
		}
		err := copyContent(ctx, v.Store.Store, r.content.Store.Store, p.Digest)
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	if !slices.ContainsFunc(errs, func(err error) bool { return fault.Kind(err) == pb.ErrorKind_ERROR_KIND_UNAVAILABLE }) {
		errs = slices.Insert(errs, 0, swarm.ErrAllSourcesRejected)
	}
	return errors.Join(errs...)
}

func copyContent(ctx context.Context, from, to *chunk.Store, d chunk.Digest) error {
	source, err := from.Open(d)
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no copy: %w", err)
	}
	defer source.Close()
	c, err := to.OpenForWrite(ctx, source.Manifest())
	if err != nil {
		return err
	}
	defer c.Close()
	for _, gap := range c.MissingChunks() {
		for i := gap.From; i < gap.To; i++ {
			raw, err := source.ReadChunk(i, nil)
			if err != nil {
				return fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no good copy: %w", err)
			}
			if err := c.WriteChunk(i, raw); err != nil {
				return err
			}
		}
	}
	return nil
}

// truncateCheckpointFiles truncates every data file of a stored checkpoint.
func truncateCheckpointFiles(t *testing.T, v *content.Manager, dir string, c *pb.Checkpoint) {
	t.Helper()
	d, _ := checkpoint.ParseDigest(c.ManifestSha256)
	files, err := filepath.Glob(filepath.Join(dir, "objects", d.String(), "[0-9]*"))
	if err != nil || len(files) == 0 || !v.Store.Has(d) {
		t.Fatalf("the store has no data files for checkpoint %v (error %v), want at least one to truncate", c, err)
	}
	for _, f := range files {
		if err := os.Truncate(f, 1); err != nil {
			t.Fatal(err)
		}
	}
}

// takeCheckpointReports returns the pending checkpoint reports from the outbox, and acknowledges
// them if ack is true.
func (r *testAgent) takeCheckpointReports(ack bool) (out []*pb.CheckpointReport) {
	for m := r.outbox.TakeReports(); m != nil; m = r.outbox.TakeReports() {
		out = append(out, m.GetCheckpoints()...)
		if ack {
			r.ackReports(m.GetSeq())
		}
	}
	return out
}

const saveStepScript = `echo x > "$LLMOS_CHECKPOINT_DIR/.s" && sleep 0.02 && mv "$LLMOS_CHECKPOINT_DIR/.s" ckpt/step-$n; `

// newManagerWithCheckpoint returns a content.Manager that represents another node and stores one
// checkpoint under key.
func newManagerWithCheckpoint(t *testing.T, key checkpoint.Key, text string) (*content.Manager, *pb.Checkpoint) {
	t.Helper()
	v, err := content.NewManager(content.ManagerOptions{Dir: t.TempDir(), Report: serverconn.NewOutbox().PutCheckpointReport, Log: discardLogger})
	if err != nil {
		t.Fatal(err)
	}
	v.Store.Reserve = 0
	return v, storeCheckpoint(t, v, key, text)
}

func storeCheckpoint(t *testing.T, v *content.Manager, key checkpoint.Key, text string) *pb.Checkpoint {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "s.pt"), []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	ref, err := v.Store.AddCheckpoint(context.Background(), checkpoint.Source{Root: root, Path: "s.pt", Owner: -1}, key, 1)
	if err != nil {
		t.Fatal(err)
	}
	return &pb.Checkpoint{JobId: ref.Job, Epoch: ref.Epoch, Step: ref.Step, Rank: ref.Rank, Name: ref.Name, ManifestSha256: ref.Digest[:],
		SizeBytes: ref.Size, Files: int32(ref.Files), SavedMs: ref.SavedMS}
}

func checkpointSources(ids ...string) (out []*pb.CheckpointSource) {
	for _, id := range ids {
		out = append(out, &pb.CheckpointSource{NodeId: id})
	}
	return out
}

var testCheckpointKey = checkpoint.Key{Job: "j-1", Epoch: 1, Step: 5}
