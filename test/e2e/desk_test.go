package e2e

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/rig"
)

// desk is the main harness of the end-to-end tests: a running cluster with an API client. Create
// one with sit or sitWith. Its methods submit jobs that run until the test calls end, and its see
// methods wait for a job to reach a state.
type desk struct {
	t   *testing.T
	ctx context.Context
	c   *rig.Cluster
	cl  *client.Client
	dir string // directory of the marker files that end jobs
}

func sit(t *testing.T, agents int, devices string) *desk {
	t.Helper()
	return sitWith(t, rig.Config{Servers: 1, Agents: agents, Devices: devices})
}

func sitWith(t *testing.T, cfg rig.Config) *desk {
	t.Helper()
	ctx, c := startWith(t, cfg)
	cl, err := c.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cl.Close() })
	return &desk{t: t, ctx: ctx, c: c, cl: cl, dir: t.TempDir()}
}

// untilTold is a shell script that runs until the file $END exists. On SIGTERM it prints "saved"
// and exits, like a training job that has just written a checkpoint.
const untilTold = `trap 'echo saved; exit 0' TERM; while [ ! -e "$END" ]; do sleep 0.05; done`

// shortLostAfterMs is the lost_after of a job in a test that waits for a lost node to be replaced.
// Other jobs use 60 s, so that a busy machine does not look like a lost node.
const shortLostAfterMs = 5000

// job returns the spec of a job with count tasks and gpus devices per task. The job runs until
// d.end(name) is called.
func (d *desk) job(name string, count, gpus int32) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, LostAfterMs: 60_000, Roles: []*pb.RoleSpec{{
		Name: "worker", Count: count, Command: []string{"sh", "-c", untilTold}, GraceMs: 5000,
		Env:       map[string]string{"END": d.endFile(name)},
		Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 16 << 20, Gpus: gpus}}}}
}

func (d *desk) endFile(name string) string { return filepath.Join(d.dir, name) }

// end creates the marker file that makes the named job exit successfully.
func (d *desk) end(name string) {
	d.t.Helper()
	if err := os.WriteFile(d.endFile(name), nil, 0o644); err != nil {
		d.t.Fatal(err)
	}
}

func (d *desk) submit(spec *pb.JobSpec) string {
	d.t.Helper()
	answer, err := d.cl.SubmitJob(d.ctx, &pb.SubmitJobRequest{RequestId: d.t.Name() + spec.Name, Spec: spec})
	if err != nil {
		d.t.Fatalf("submit %s: %v", spec.Name, err)
	}
	return answer.JobId
}

func (d *desk) api() pb.ClusterServiceClient { return pb.NewClusterServiceClient(d.cl) }

func (d *desk) view(id string) *pb.JobView {
	d.t.Helper()
	v, err := d.api().GetJob(d.ctx, &pb.GetJobRequest{JobId: id})
	if err != nil {
		d.t.Fatalf("look at %s: %v", id, err)
	}
	return v
}

// see waits until the job's view satisfies ok, and returns that view. On timeout, it fails the test
// and prints the job's events.
func (d *desk) see(id, what string, ok func(v *pb.JobView) bool) *pb.JobView {
	d.t.Helper()
	var last *pb.JobView
	if eventually(func() bool {
		last = d.view(id)
		return ok(last)
	}) {
		return last
	}
	why, _ := d.api().ExplainJob(d.ctx, &pb.ExplainJobRequest{JobId: id})
	d.t.Fatalf("%s is not %s: %v\nwhy: %v\nevents: %v", id, what, last.GetJob(), why, last.GetEvents())
	return nil
}

func (d *desk) seeRunning(id string) *pb.JobView {
	d.t.Helper()
	return d.see(id, "running", running)
}

func (d *desk) seeDone(id string) *pb.JobView {
	d.t.Helper()
	return d.see(id, "done", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED })
}

// seeWaiting waits until the scheduler has evaluated the job and given it a pending reason.
func (d *desk) seeWaiting(id string) {
	d.t.Helper()
	d.see(id, "waiting with a reason", func(v *pb.JobView) bool {
		return v.Job.State == pb.JobState_JOB_STATE_PENDING && v.WaitingReason != ""
	})
}

// running reports whether every task of the job's latest attempt is running.
func running(v *pb.JobView) bool {
	return v.Job.State == pb.JobState_JOB_STATE_RUNNING && len(v.Tasks) > 0 &&
		!slices.ContainsFunc(v.Tasks, func(t *pb.Task) bool { return t.State != pb.TaskState_TASK_STATE_RUNNING })
}

func pending(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_PENDING }

// happened reports whether the job has an event of the given kind whose message contains all the
// words.
func happened(v *pb.JobView, kind string, words ...string) bool {
	return slices.ContainsFunc(v.Events, func(e *pb.Event) bool {
		return e.Kind == kind && !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(e.Message, w) })
	})
}

func (d *desk) configure(change func(*pb.SchedulerConfig)) {
	d.t.Helper()
	config, err := d.api().GetSchedulerConfig(d.ctx, &pb.GetSchedulerConfigRequest{})
	if err == nil {
		change(config)
		_, err = d.api().SetSchedulerConfig(d.ctx, &pb.SetSchedulerConfigRequest{Config: config})
	}
	if err != nil {
		d.t.Fatalf("change the scheduling policy: %v", err)
	}
}

func gpuQueue(name string, nominal, borrow int64) *pb.Queue {
	return &pb.Queue{Name: name, Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: nominal * 1000, Borrow: borrow, Lend: -1}}}
}
