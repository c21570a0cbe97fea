package upgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
)

// load is the workload that runs during the upgrade: a training gang, a service with two replicas,
// a long task on each node, a cron job that fires every minute, and a steady stream of short jobs.
// No task may be started twice.
type load struct {
	r        *rollingUpgrade
	client   *client.Client
	cancel   context.CancelFunc
	ended    sync.WaitGroup
	started  time.Time
	replicas []string // job IDs of the service's replicas

	jobs []string // IDs of the acknowledged short jobs
	ran  string   // file to which each short job appends its name
	err  error
}

func startLoad(r *rollingUpgrade) *load {
	r.t.Helper()
	root, err := rig.Root()
	if err != nil {
		r.t.Fatal(err)
	}
	cl, err := r.c.Client()
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(r.ctx)
	l := &load{r: r, client: cl, cancel: cancel, started: time.Now(), ran: filepath.Join(r.c.SharedDir(), "ran")}
	corpus := strings.Join([]string{filepath.Join(root, "README.md"), filepath.Join(root, "proto"), filepath.Join(root, "docs")}, ",")
	r.c.MustRun("run", "--name", "train", "-n", "4", "--gpus", "1", "--cpu", "100m", "--workdir", root, "--",
		filepath.Join(r.c.Bin, "charlm"), "-steps", fmt.Sprint(trainSteps), "-batch", "256", "-corpus", corpus, "-sample", "0", "-checkpoint", r.c.SharedDir())
	r.c.MustRun("run", "--name", "minutely", "--cron", "* * * * *", "--workdir", "/", "--", "true")
	// These tasks must survive the restart of each agent. They also work around a fault of the
	// first release: its leader retires the replica that leaves a node empty, even if that replica
	// has come back and its replacement could go instead.
	for _, agent := range r.c.Agents {
		r.c.MustRun("run", "--name", "stays-"+agent.Name, "--cpu", "10m", "--where", "node = "+agent.Name, "--workdir", "/", "--", "sleep", "100000")
	}
	r.c.MustRun("serve", "--name", "files", "--replicas", "2", "--gpus", "0", "--workdir", "/", "--", "sh", "-c", "exec python3 -m http.server $LLMOS_PORT_HTTP")
	l.replicas = l.runningReplicas("files")
	l.ended.Go(func() { l.submit(ctx) })
	return l
}

// runningReplicas returns the job IDs of a service's replicas.
func (l *load) runningReplicas(service string) (out []string) {
	l.r.t.Helper()
	v, err := l.client.GetJob(l.r.ctx, &pb.GetJobRequest{JobId: service})
	if err != nil {
		l.r.t.Fatal(err)
	}
	for _, r := range v.Replicas {
		out = append(out, fmt.Sprintf("%s %s", r.JobId, r.Status))
	}
	return out
}

// submit submits short jobs one after another, and retries each until it is acknowledged.
func (l *load) submit(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		answer, err := l.client.SubmitJob(l.r.ctx, &pb.SubmitJobRequest{RequestId: fmt.Sprintf("short-%d", n),
			Spec: &pb.JobSpec{GenerateName: "short", Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{{Name: "task", Count: 1,
				Command: []string{"sh", "-c", "echo $LLMOS_JOB_ID >> " + l.ran}, Workdir: "/", Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 1 << 20}}}}})
		if err != nil {
			l.err = err
			return
		}
		l.jobs = append(l.jobs, answer.JobId)
		if err := l.client.WatchJob(l.r.ctx, answer.JobId, func(*pb.JobView) error { return nil }); err != nil {
			l.err = err
			return
		}
	}
}

// finishAndCheckNoJobRestarted waits for the workload to finish, and checks that no job was restarted.
func (l *load) finishAndCheckNoJobRestarted() {
	l.r.t.Helper()
	l.cancel()
	l.ended.Wait()
	defer l.client.Close()
	if l.err != nil {
		l.r.t.Fatal(l.err)
	}
	// The original replicas must remain. Temporary extra replicas are allowed, because a replica is
	// replaced if its agent is down for too long.
	now := l.runningReplicas("files")
	for _, replica := range l.replicas {
		if !slices.Contains(now, replica) {
			l.r.t.Errorf("the service's replicas are %v, want all of the original replicas %v", now, l.replicas)
			l.r.t.Log(l.r.c.MustRun("why", "-v", "files"))
			break
		}
	}
	l.r.c.MustRun("wait", "train", "--timeout", "5m")
	resp, err := l.client.ListJobs(l.r.ctx, &pb.ListJobsRequest{All: true, Limit: 10000})
	if err != nil {
		l.r.t.Fatal(err)
	}
	succeeded, fired := map[string]bool{}, 0
	for _, v := range resp.Jobs {
		succeeded[v.Job.Id] = v.Job.State == pb.JobState_JOB_STATE_SUCCEEDED
		// A short job may need a second attempt if its agent was killed before starting the task.
		if j := v.Job; j.State == pb.JobState_JOB_STATE_FAILED || j.Epoch > 1 && !strings.HasPrefix(j.Id, "short-") {
			l.r.t.Errorf("job %s is %s in attempt %d (%s), want no failure or restart", j.Id, j.State, j.Epoch, j.Reason)
		}
		if v.Job.Parent == "minutely-1" {
			fired++
		}
	}
	text, err := os.ReadFile(l.ran)
	if err != nil {
		l.r.t.Fatal(err)
	}
	for _, id := range l.jobs {
		if n := strings.Count(string(text), id+"\n"); n != 1 || !succeeded[id] {
			l.r.t.Errorf("the acknowledged job %s ran %d times (succeeded: %t), want one successful run", id, n, succeeded[id])
		}
	}
	if !succeeded["train-1"] {
		l.r.t.Error("job train-1 did not succeed, want success")
	}
	if minutes := int(time.Since(l.started).Minutes()); fired < minutes || fired > minutes+1 {
		l.r.t.Errorf("the cron job ran %d times in %d whole minutes, want one run per minute", fired, minutes)
	}
	l.r.t.Logf("%d short jobs and %d of the cron job, each ran once", len(l.jobs), fired)
	if _, err := os.Stat(filepath.Join(l.r.c.SharedDir(), "result.json")); err != nil {
		l.r.t.Errorf("the training job wrote no result file: %v", err)
	}
}
