package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"llmos/cmd/llmos/plot"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	devices     = 8
	serviceName = "answers"
	trainName   = "training"
	outstanding = 3 // target concurrent requests per replica, which leaves one slot free

	grace = 5 * time.Second // time that the training job has to save a checkpoint when stopped
	// reclaimBound is the expected maximum time from requesting a replica until the service has the
	// device: the training job's grace period plus time for scheduling and startup.
	reclaimBound = grace + 5*time.Second
)

// scenario is the cluster that runs the service and the training job.
type scenario struct {
	options
	cluster     *rig.Cluster
	activityDir string
	load        *loadGenerator
}

// start submits both jobs and waits until both are running.
func (s *scenario) start(ctx context.Context) error {
	if err := os.MkdirAll(s.activityDir, 0o777); err != nil {
		return err
	}
	// The default of resizing once a minute is too slow for a benchmark that runs for a few
	// minutes.
	if _, err := s.cluster.Run(ctx, "config", "set", "elastic_every=3s"); err != nil {
		return err
	}
	texts, err := filepath.Abs(s.corpus)
	if err != nil {
		return err
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c, err := s.cluster.Client()
	if err != nil {
		return err
	}
	defer c.Close()
	for _, spec := range []*pb.JobSpec{s.service(self), s.training(self, texts)} {
		if _, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: "lend-" + spec.Name, Spec: spec}); err != nil {
			return fmt.Errorf("submit %s: %w", spec.Name, err)
		}
	}
	return wait.Poll(ctx, func() error {
		tales, err := readActivityLogs(s.activityDir)
		if err != nil {
			return wait.Permanent(err)
		}
		trains, answers := false, false
		for _, t := range tales {
			trains = trains || t.isTraining && len(t.events) > 1
			answers = answers || !t.isTraining && len(t.events) > 2
		}
		if trains && answers {
			return nil
		}
		return errors.New("the training job and the service are not both active")
	})
}

func (s *scenario) role(name string, command ...string) *pb.RoleSpec {
	return &pb.RoleSpec{Name: name, Count: 1, Command: command, Env: map[string]string{activityDirEnv: s.activityDir},
		Resources: &pb.Resources{CpuMilli: 10, MemoryBytes: 128 << 20, Gpus: 1}, GraceMs: grace.Milliseconds()}
}

// service returns the spec of the service. The service has the higher priority, so replicas preempt
// the training job.
func (s *scenario) service(self string) *pb.JobSpec {
	role := s.role("replica", self, "replica")
	role.Ports = []string{"http"}
	health := &pb.Probe{HttpPath: "/health"}
	return &pb.JobSpec{Name: serviceName, Kind: pb.JobKind_JOB_KIND_SERVICE, Priority: 80, Roles: []*pb.RoleSpec{role},
		Service: &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: devices - 1, Readiness: health,
			Scale: &pb.ScaleSpec{Outstanding: outstanding, DownAfterMs: (20 * time.Second).Milliseconds()}}}
}

// training returns the spec of the training job, which uses from one to all devices and may be
// preempted soon after each start.
func (s *scenario) training(self, texts string) *pb.JobSpec {
	role := s.role("worker", self, "rank", texts)
	role.Count, role.CountMin = devices, 1
	return &pb.JobSpec{Name: trainName, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 40, Roles: []*pb.RoleSpec{role}, Retries: 3,
		MinRunMs: 1000, RestartMs: 1000, CheckpointEveryMs: (saveEvery * stepWork / devices).Milliseconds(),
		Checkpoint: &pb.CheckpointSpec{Ranks: pb.CheckpointRanks_CHECKPOINT_RANKS_FIRST}}
}

// collectResults computes the results for the period from began to ended and writes the charts.
func (s *scenario) collectResults(ctx context.Context, began, ended time.Time) (results, error) {
	tales, err := readActivityLogs(s.activityDir)
	if err != nil {
		return results{}, err
	}
	f, err := analyzeLogs(tales, devices, began.UnixMilli(), ended.UnixMilli())
	if err != nil {
		return f, err
	}
	f.SaveEvery, f.BoundSeconds = saveEvery, reclaimBound.Seconds()
	if f.BackWorst, err = s.maxReclaimTime(ctx, began); err != nil {
		return f, err
	}
	for i := range s.pattern.surges {
		f.Surges = append(f.Surges, s.surgeResult(tales, began, i))
	}
	_, f.Requests, f.Failed = s.load.latencyQuantile(0, s.pattern.total(), 1)
	return f, s.writeCharts(tales, began, ended)
}

// maxReclaimTime returns the longest time, in seconds, from the submission of a replica to its
// start.
func (s *scenario) maxReclaimTime(ctx context.Context, began time.Time) (worst float64, err error) {
	c, err := s.cluster.Client()
	if err != nil {
		return 0, err
	}
	defer c.Close()
	list, err := pb.NewClusterServiceClient(c).ListJobs(ctx, &pb.ListJobsRequest{All: true})
	if err != nil {
		return 0, err
	}
	for _, v := range list.Jobs {
		if j := v.GetJob(); j.GetReplica() != nil && j.SubmittedMs >= began.UnixMilli() && j.StartedMs > 0 {
			worst = max(worst, float64(j.StartedMs-j.SubmittedMs)/1000)
		}
	}
	return worst, nil
}

// surgeResult returns how the service scaled during surge i.
func (s *scenario) surgeResult(tales []activityLog, began time.Time, i int) surgeResult {
	from, to := s.pattern.surgeStart(i), s.pattern.surgeEnd(i)
	u := surgeResult{AtSeconds: from.Seconds()}
	for at := from; at < to; at += 100 * time.Millisecond {
		if n := readyReplicas(tales, began.Add(at).UnixMilli()); n > u.Replicas {
			u.Replicas, u.EnoughAfter = n, (at - from).Seconds()
		}
	}
	longest, _, _ := s.load.latencyQuantile(from, to, 1)
	u.LongestAnswer = longest.Seconds()
	return u
}

// devicesInUse returns the number of devices used by training ranks and by replicas at the given
// Unix time in milliseconds.
func devicesInUse(tales []activityLog, at int64) (training, serving int) {
	for _, t := range tales {
		switch from, to := t.span(); {
		case at < from || at > to:
		case t.isTraining:
			training++
		default:
			serving++
		}
	}
	return training, serving
}

// readyReplicas returns the number of ready replicas at the given Unix time in milliseconds.
func readyReplicas(tales []activityLog, at int64) (n int) {
	for _, t := range tales {
		_, to := t.span()
		if at <= to && slices.ContainsFunc(t.events, func(s event) bool { return s.Ready && s.AtMS <= at }) {
			n++
		}
	}
	return n
}

// writeCharts plots the devices used by each job over time.
func (s *scenario) writeCharts(tales []activityLog, began, ended time.Time) error {
	trains, serves, asks := plot.Series{Name: "training"}, plot.Series{Name: "service"}, plot.Series{Name: "what its requests need"}
	for at := time.Duration(0); at < ended.Sub(began); at += 250 * time.Millisecond {
		training, serving := devicesInUse(tales, began.Add(at).UnixMilli())
		for _, p := range []struct {
			series *plot.Series
			y      float64
		}{{&trains, float64(training)}, {&serves, float64(serving)}, {&asks, s.pattern.rate(at) * requestTime.Seconds() / outstanding}} {
			p.series.X, p.series.Y = append(p.series.X, at.Hours()), append(p.series.Y, p.y)
		}
	}
	for _, ext := range []string{"svg", "png"} {
		if err := plot.WriteStepChart("A service lends its devices to a training", "devices", []plot.Series{trains, serves, asks}, filepath.Join(s.out, "lend."+ext)); err != nil {
			return err
		}
	}
	return nil
}

// print writes the results in human-readable form.
func (r results) print() {
	fmt.Printf("devices worked %.1f %% of the time, %.0f %% of that for the training\n", r.WorkingPct, r.TrainingPct)
	for _, u := range r.Surges {
		fmt.Printf("surge at %.0f s: %d replicas after %.1f s; the slowest answer took %.1f s\n", u.AtSeconds, u.Replicas, u.EnoughAfter, u.LongestAnswer)
	}
	fmt.Printf("a device was back %.1f s after a replica was asked for, at the latest; the bound is %.0f s\n", r.BackWorst, r.BoundSeconds)
	fmt.Printf("the training took %d steps in %d attempts and lost %d, at most %d at a time; it saves every %d\n", r.Steps, r.Attempts, r.Lost, r.LostWorst, r.SaveEvery)
	fmt.Printf("%d requests, %d failed\n", r.Requests, r.Failed)
}
