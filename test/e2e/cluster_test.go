package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/fixture"
	"llmos/test/harness/rig"
)

// testCluster is the cluster of an end-to-end test. Its methods submit jobs that run until the test
// calls finishJob, and wait for a job to reach a state.
type testCluster struct {
	*fixture.Cluster
	markerDir string // directory of the marker files that end jobs
}

func startCluster(t *testing.T, servers, agents int, devices string) *testCluster {
	t.Helper()
	return startClusterWith(t, rig.Config{Servers: servers, Agents: agents, Devices: devices}, testTimeout)
}

// startClusterWith starts the cluster described by cfg, with fast timing.
func startClusterWith(t *testing.T, cfg rig.Config, timeout time.Duration) *testCluster {
	t.Helper()
	cfg.Timing = "fast"
	return &testCluster{Cluster: fixture.StartWithTimeout(t, cfg, timeout), markerDir: t.TempDir()}
}

// runUntilEndFile is a shell script that runs until the file $END exists. On SIGTERM it prints
// "saved" and exits, like a training job that has just written a checkpoint.
const runUntilEndFile = `trap 'echo saved; exit 0' TERM; while [ ! -e "$END" ]; do sleep 0.05; done`

// shortLostAfterMs is the lost_after of a job in a test that waits for a lost node to be replaced.
// Other jobs use 60 s, so that a busy machine does not look like a lost node.
const shortLostAfterMs = 5000

// newJobSpec returns the spec of a job with count tasks and gpus devices per task. The job runs
// until finishJob(name) is called.
func (c *testCluster) newJobSpec(name string, count, gpus int32) *pb.JobSpec {
	return &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, LostAfterMs: 60_000, Roles: []*pb.RoleSpec{{
		Name: "worker", Count: count, Command: []string{"sh", "-c", runUntilEndFile}, GraceMs: 5000,
		Env:       map[string]string{"END": c.endMarkerPath(name)},
		Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 16 << 20, Gpus: gpus}}}}
}

func (c *testCluster) endMarkerPath(name string) string { return filepath.Join(c.markerDir, name) }

// finishJob creates the marker file that makes the named job exit successfully.
func (c *testCluster) finishJob(name string) {
	c.T.Helper()
	if err := os.WriteFile(c.endMarkerPath(name), nil, 0o644); err != nil {
		c.T.Fatal(err)
	}
}

func (c *testCluster) submit(spec *pb.JobSpec) (jobID string) {
	c.T.Helper()
	response, err := c.API.SubmitJob(c.Ctx, &pb.SubmitJobRequest{RequestId: c.T.Name() + spec.Name, Spec: spec})
	if err != nil {
		c.T.Fatalf("SubmitJob(%s) failed: %v", spec.Name, err)
	}
	return response.JobId
}

func (c *testCluster) api() pb.ClusterServiceClient { return pb.NewClusterServiceClient(c.API) }

func (c *testCluster) getJob(id string) *pb.JobView {
	c.T.Helper()
	v, err := c.api().GetJob(c.Ctx, &pb.GetJobRequest{JobId: id})
	if err != nil {
		c.T.Fatalf("GetJob(%s) failed: %v", id, err)
	}
	return v
}

func (c *testCluster) waitForRunning(id string) *pb.JobView {
	c.T.Helper()
	return c.WaitForJob(id, "the running state", isRunning)
}

func (c *testCluster) waitForSuccess(id string) *pb.JobView {
	c.T.Helper()
	return c.WaitForJob(id, "success", func(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED })
}

// waitForPendingReason waits until the scheduler has evaluated the job and given it a pending
// reason.
func (c *testCluster) waitForPendingReason(id string) {
	c.T.Helper()
	c.WaitForJob(id, "a pending reason", func(v *pb.JobView) bool {
		return v.Job.State == pb.JobState_JOB_STATE_PENDING && v.WaitingReason != ""
	})
}

// isRunning reports whether every task of the job's latest attempt is running.
func isRunning(v *pb.JobView) bool {
	return v.Job.State == pb.JobState_JOB_STATE_RUNNING && len(v.Tasks) > 0 &&
		!slices.ContainsFunc(v.Tasks, func(t *pb.Task) bool { return t.State != pb.TaskState_TASK_STATE_RUNNING })
}

func isPending(v *pb.JobView) bool { return v.Job.State == pb.JobState_JOB_STATE_PENDING }

// hasEvent reports whether the job has an event of the given kind whose message contains all the
// words.
func hasEvent(v *pb.JobView, kind string, words ...string) bool {
	return slices.ContainsFunc(v.Events, func(e *pb.Event) bool {
		return e.Kind == kind && !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(e.Message, w) })
	})
}

func (c *testCluster) configureScheduler(change func(*pb.SchedulerConfig)) {
	c.T.Helper()
	config, err := c.api().GetSchedulerConfig(c.Ctx, &pb.GetSchedulerConfigRequest{})
	if err == nil {
		change(config)
		_, err = c.api().SetSchedulerConfig(c.Ctx, &pb.SetSchedulerConfigRequest{Config: config})
	}
	if err != nil {
		c.T.Fatalf("cannot change the scheduler configuration: %v", err)
	}
}

func gpuQueue(name string, nominal, borrow int64) *pb.Queue {
	return &pb.Queue{Name: name, Weight: 1, Limits: []*pb.QuotaLimit{{Resource: "gpu", Nominal: nominal * 1000, Borrow: borrow, Lend: -1}}}
}
