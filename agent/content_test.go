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
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

// savingTask returns a shell task that saves checkpoints under its private working directory.
func savingTask(id, script string) *pb.Assignment {
	a := shellTask(id, script)
	a.Checkpoint = &pb.CheckpointSpec{Path: "ckpt"}
	return a
}

// TestTaskExitReportWaitsForCheckpointAck checks that the agent reports a task's final checkpoint
// first, and reports the task's exit only after the servers acknowledge that checkpoint.
func TestTaskExitReportWaitsForCheckpointAck(t *testing.T) {
	r := newRig(t, t.TempDir())
	r.desire(savingTask("j-1.e1.r0", `trap 'n=7; `+saveOne+`exit 0' TERM; touch ready; while :; do sleep 0.02; done`))
	r.await("j-1.e1.r0", pb.TaskState_TASK_STATE_RUNNING)
	ready := filepath.Join(r.site.TaskDir("j-1.e1.r0"), "work", "ready")
	eventually(t, "the task to be ready", func() bool { _, err := os.Stat(ready); return err == nil })
	stopped := savingTask("j-1.e1.r0", "")
	stopped.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
	r.desire(stopped)
	var seq uint64
	var saved *pb.CheckpointReport
	eventually(t, "the report of what was saved", func() bool {
		if m := r.outbox.TakeReports(); m != nil {
			for _, report := range m.GetReports() {
				if report.GetState() == pb.TaskState_TASK_STATE_STOPPED {
					t.Fatal("the end came before the checkpoint was recorded")
				}
			}
			if seq = m.GetSeq(); len(m.GetCheckpoints()) > 0 {
				saved = m.GetCheckpoints()[0]
			}
		}
		return saved != nil
	})
	if c := saved.Checkpoint; c.Step != 7 || c.Name != "step-7" || c.JobId != "j-1" || c.Epoch != 1 || saved.Lost || c.Fault != "" {
		t.Errorf("saved: %v", saved)
	}
	r.acknowledge(seq)
	r.await("j-1.e1.r0", pb.TaskState_TASK_STATE_STOPPED)
}

// TestRestartedAgentFindsNewCheckpoints checks that a restarted agent finds the checkpoints that a
// task saved while no agent was running.
func TestRestartedAgentFindsNewCheckpoints(t *testing.T) {
	dir := t.TempDir()
	gate := filepath.Join(dir, "gate")
	r := newRig(t, dir)
	task := savingTask("j-1.e1.r0", `n=1; `+saveOne+`while [ ! -e `+gate+` ]; do sleep 0.02; done; n=2; `+saveOne+`ln -s /etc/passwd ckpt/step-3`)
	r.desire(task)
	r.await("j-1.e1.r0", pb.TaskState_TASK_STATE_RUNNING)
	eventually(t, "step 1 to be taken", func() bool { return len(r.vault.Store.Refs()) == 1 })
	r.close()
	if err := os.WriteFile(gate, nil, 0o644); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the task to end", func() bool { e, err := exec.ReadExit(r.site.TaskDir("j-1.e1.r0")); return err == nil && e != nil })
	r = newRig(t, dir)
	r.desire(task)
	steps, refused := map[int64]bool{}, ""
	eventually(t, "all to be reported", func() bool {
		for _, report := range r.said(true) {
			if report.Checkpoint.Fault != "" {
				refused = report.Checkpoint.Name + ": " + report.Checkpoint.Fault
				continue
			}
			steps[report.Checkpoint.Step] = true
		}
		return steps[1] && steps[2] && refused != ""
	})
	if len(steps) != 2 || refused != "step-3: the checkpoint is a symbolic link that points outside the working directory" {
		t.Errorf("saved %v, refused %s", steps, refused)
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
	r := newRig(t, t.TempDir())
	script := `[ $RANK = 0 ] && { echo x > ckpt/.s; sleep 0.02; mv ckpt/.s ckpt/step-5; }; [ $RANK = 1 ] && { echo "@llmos checkpoint step=6 path=elsewhere/two.pt"; echo "@llmos checkpoint step=7 path=/etc/passwd"; }; true`
	var all []*pb.Assignment
	for _, id := range []string{"j-1.e1.r0", "j-1.e1.r1"} {
		a := savingTask(id, script)
		a.Role.Workdir = shared
		all = append(all, a)
	}
	r.desire(all...)
	got := map[string]bool{}
	eventually(t, "three words", func() bool {
		for _, report := range r.said(true) {
			c := report.Checkpoint
			got[content.KeyFromProto(c).String()+" "+c.Name+" "+c.Fault] = true
		}
		return len(got) == 3
	})
	for _, want := range []string{"step 5 of rank 0 of j-1 step-5 ", "step 6 of rank 1 of j-1 two.pt ",
		"step 0 of rank 1 of j-1 passwd the task announced a checkpoint, but the path /etc/passwd is outside the working directory"} {
		if !got[want] {
			t.Errorf("no %q in %v", want, got)
		}
	}
}

// resumes returns a task that succeeds only if its environment points to the expected resume
// checkpoint.
func resumes(c *pb.Checkpoint, from ...string) *pb.Assignment {
	a := shellTask("j-1.e2.r0", `test "$(cat "$LLMOS_RESUME")" = weights && test "$LLMOS_RESUME_STEP.$LLMOS_RESUME_RANK" = 5.0`)
	a.Resume = &pb.Holding{Checkpoint: c, Sources: sources(from...)}
	return a
}

// TestResumeUsesFirstIntactCheckpointReplica stages a checkpoint from another node, from the next
// node if a replica is corrupt, and from the local store. If no replica is intact, the task must
// not start and must report why.
func TestResumeUsesFirstIntactCheckpointReplica(t *testing.T) {
	good, c := aVault(t, oneKey, "weights")
	truncated := func(t *testing.T) *content.Manager {
		t.Helper()
		dir := t.TempDir()
		v, err := content.NewManager(content.ManagerOptions{Dir: dir, Report: serverconn.NewOutbox().PutCheckpointReport, Log: quiet})
		if err != nil {
			t.Fatal(err)
		}
		v.Store.Reserve = 0
		saveIn(t, v, oneKey, "weights")
		truncate(t, v, dir, c)
		return v
	}
	t.Run("next source", func(t *testing.T) {
		r := newRig(t, t.TempDir())
		r.others["n-bad"], r.others["n-good"] = truncated(t), good
		r.desire(resumes(c, "n-bad", "n-good"))
		r.await("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
		if _, held := r.vault.Store.Ref(oneKey); !held {
			t.Error("the node does not hold what it has fetched")
		}
		var spec exec.Spec
		data, err := os.ReadFile(filepath.Join(r.site.TaskDir("j-1.e2.r0"), "spec.json"))
		if err == nil {
			err = json.Unmarshal(data, &spec)
		}
		if into := filepath.Join(r.site.TaskDir("j-1.e2.r0"), "resume"); err != nil || !slices.Contains(spec.OwnedPaths, into) {
			t.Errorf("a container would be shown %v, and not its checkpoint: %v", spec.OwnedPaths, err)
		}
	})
	t.Run("another user", func(t *testing.T) { // The task can read the store's file but cannot write it.
		if os.Geteuid() != 0 {
			t.Skip("only root can run tasks as others")
		}
		dir := t.TempDir()
		for at := dir; at != filepath.Clean(os.TempDir()); at = filepath.Dir(at) {
			if err := os.Chmod(at, 0o711); err != nil {
				t.Fatal(err)
			}
		}
		r := newRig(t, dir)
		r.others["n-good"] = good
		a := resumes(c, "n-good")
		a.Role.User = "nobody"
		a.Role.Command = []string{"sh", "-c", `cat "$LLMOS_RESUME" && ! echo more >> "$LLMOS_RESUME" && rm "$LLMOS_RESUME"`}
		r.desire(a)
		r.await("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	})
	t.Run("own copy broken", func(t *testing.T) {
		dir := t.TempDir()
		r := newRig(t, dir)
		r.others["n-good"] = good
		saveIn(t, r.vault, oneKey, "weights")
		truncate(t, r.vault, filepath.Join(dir, checkpointsDirName), c)
		r.desire(resumes(c, "n-good"))
		r.await("j-1.e2.r0", pb.TaskState_TASK_STATE_SUCCEEDED)
	})
	t.Run("no good copy", func(t *testing.T) {
		r := newRig(t, t.TempDir())
		r.others["n-bad"] = truncated(t)
		r.desire(resumes(c, "n-bad"))
		report := r.await("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED)
		want := fmt.Sprintf("cannot load the checkpoint to resume from: step 5 of rank 0: no source node can provide the content\nno good copy: read chunk 0 of %x: "+
			"integrity check failed: a data file is 1 bytes long, expected 7", c.ManifestSha256)
		if !report.ResumeFailed || report.Reason != want || !slices.Contains(report.BadCopyNodeIds, "n-bad") {
			t.Errorf("reported: %v", report)
		}
		if entries, err := os.ReadDir(filepath.Join(r.site.TaskDir("j-1.e2.r0"), "resume")); err == nil {
			t.Errorf("left behind: %v", entries)
		}
	})
	t.Run("unknown", func(t *testing.T) {
		r := newRig(t, t.TempDir())
		r.desire(resumes(&pb.Checkpoint{JobId: "j-1", Step: 5}))
		if report := r.await("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED); !report.ResumeFailed {
			t.Errorf("reported: %v", report)
		}
	})
	t.Run("stopped meanwhile", func(t *testing.T) {
		r := newRig(t, t.TempDir())
		fetching := make(chan struct{})
		r.fetch = func(ctx context.Context, _ content.FetchRequest) error {
			close(fetching)
			<-ctx.Done()
			return ctx.Err()
		}
		a := resumes(c, "n-slow")
		r.desire(a)
		<-fetching
		stop := resumes(c, "n-slow")
		stop.Task.Desired = pb.TaskDesired_TASK_DESIRED_STOP
		r.desire(stop)
		if report := r.await("j-1.e2.r0", pb.TaskState_TASK_STATE_STOPPED); report.ResumeFailed || report.Reason != "stopped before it was started" {
			t.Errorf("reported: %v", report)
		}
	})
}

// fromOthers fetches content from the test's other content managers, in place of a network transfer
// between nodes.
func (r *rig) fromOthers(ctx context.Context, p content.FetchRequest) error {
	if r.fetch != nil {
		return r.fetch(ctx, p)
	}
	var errs []error
	for _, from := range p.FallbackSources {
		v := r.others[from.GetNodeId()]
		if v == nil {
			errs = append(errs, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "node %s does not answer", from.GetNodeId()))
			continue
		}
		err := copyContent(ctx, v.Store.Store, r.vault.Store.Store, p.Digest)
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

// truncate truncates every data file of a stored checkpoint.
func truncate(t *testing.T, v *content.Manager, dir string, c *pb.Checkpoint) {
	t.Helper()
	d, _ := checkpoint.ParseDigest(c.ManifestSha256)
	files, err := filepath.Glob(filepath.Join(dir, "objects", d.String(), "[0-9]*"))
	if err != nil || len(files) == 0 || !v.Store.Has(d) {
		t.Fatalf("no content of %v: %v", c, err)
	}
	for _, f := range files {
		if err := os.Truncate(f, 1); err != nil {
			t.Fatal(err)
		}
	}
}

// said returns the pending checkpoint reports from the outbox, and acknowledges them if ack is
// true.
func (r *rig) said(ack bool) (out []*pb.CheckpointReport) {
	for m := r.outbox.TakeReports(); m != nil; m = r.outbox.TakeReports() {
		out = append(out, m.GetCheckpoints()...)
		if ack {
			r.acknowledge(m.GetSeq())
		}
	}
	return out
}

const saveOne = `echo x > "$LLMOS_CHECKPOINT_DIR/.s" && sleep 0.02 && mv "$LLMOS_CHECKPOINT_DIR/.s" ckpt/step-$n; `

// aVault returns a content.Manager that represents another node and stores one checkpoint under
// key.
func aVault(t *testing.T, key checkpoint.Key, text string) (*content.Manager, *pb.Checkpoint) {
	t.Helper()
	v, err := content.NewManager(content.ManagerOptions{Dir: t.TempDir(), Report: serverconn.NewOutbox().PutCheckpointReport, Log: quiet})
	if err != nil {
		t.Fatal(err)
	}
	v.Store.Reserve = 0
	return v, saveIn(t, v, key, text)
}

func saveIn(t *testing.T, v *content.Manager, key checkpoint.Key, text string) *pb.Checkpoint {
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

func sources(ids ...string) (out []*pb.CheckpointSource) {
	for _, id := range ids {
		out = append(out, &pb.CheckpointSource{NodeId: id})
	}
	return out
}

var oneKey = checkpoint.Key{Job: "j-1", Epoch: 1, Step: 5}
