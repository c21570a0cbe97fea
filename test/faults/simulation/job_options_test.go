//go:build !race

package simulation

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file submits jobs with random combinations of fields, and checks each placement against the
// job's fields.

const (
	mixedJob  = "mixed"
	rackLabel = "rack"
	// patience is how long the owner of a mixed job waits for its start. Some combinations
	// of fields can never run.
	patience = time.Minute
)

// jobOptions lists groups of alternatives. Each group is a feature. SOON stands for a time, and OTHER
// for the ID of an unfinished job.
var jobOptions = []struct {
	name    string
	choices []string
}{
	{"priority", []string{"priority: low", "priority: high", "priority: urgent"}},
	{"preemption", []string{"preemptible: false", "min_run: 1s", "requeue: false"}},
	{"time", []string{"time_limit: 10s", "time_limit: 1m, warn_before: 55s", "expected: 5s", "expected: 1h, deadline: SOON"}},
	{"delay", []string{"hold: true", "start_after: SOON", "singleton: true", "after: {job: OTHER, on: any}", "reservation: demo"}},
	{"array", []string{"array: {count: 8, parallel: 3}", `array: {indices: "1-9:2"}`, "sweep: {runs: [{a: 1}, {a: 2}, {a: 3}], parallel: 1}"}},
	{"nodes", []string{"where: rack = r0", "near: [OTHER]", "apart: [OTHER]"}},
	{"topology", []string{"within: rack", "prefer_within: rack", "spread: rack, spread_skew: 2", "one_per_node: true"}},
	{"checkpoint", []string{"checkpoint: {path: out, ranks: first, copies: 3}", "checkpoint: {path: out, ranks: first, every: 10s, restart: 5s}"}},
	{"notify", []string{"notify: {destination: hook, events: [preempted, failed]}"}},
}

// taskShapes lists the role fields of a mixed job. Each entry is a feature.
var taskShapes = []string{
	"count: 2, resources: {gpus: 1, gpu_model: H100, numa: true}",
	"tasks: 3, resources: {gpu_share: 0.5}, grace: 3s, image: app",
	"count: 1..3, resources: {gpus: 1, gpu_memory: 40Gi}",
	"count: 2, resources: {cpu: 100m, disk: 1Gi}, ports: [metrics], framework: pytorch",
	"count: 2, outputs: [{path: out, artifact: result-QUEUE, tag: newest, keep: 1m, size: 1Gi}]",
	"count: 2, inputs: [{artifact: base, path: model, shard: by-rank}], secrets: {T: {secret: token}}",
	"roles: [{name: learner, command: x, resources: {gpus: 2}}, {name: actor, command: x, count: 2, framework: none}]",
}

func isMixedJob(j *pb.Job) bool { return j.GetSpec().GetLabels()[mixedJob] != "" }

func (u *users) submitMixedJob() {
	if u.hasBacklog() {
		return
	}
	w := u.c.World
	shapes := []string{"count: 1"}
	for i, shape := range taskShapes {
		if w.Enabled(fmt.Sprint("shape-", i)) {
			shapes = append(shapes, shape)
		}
	}
	fields := []string{"kind: batch", "labels: {" + mixedJob + ": x}", Pick(w, shapes...)}
	others := u.unfinishedJobs(func(j *pb.Job) bool { return isMixedJob(j) && j.Parent == "" })
	for _, option := range jobOptions {
		field := Pick(w, option.choices...)
		if len(others) > 0 {
			field = strings.ReplaceAll(field, "OTHER", Pick(w, others...).Id)
		}
		if w.OneIn(2) && w.Enabled("option-"+option.name) && !strings.Contains(field, "OTHER") {
			fields = append(fields, field)
		}
	}
	soon := time.Now().Add(20 * time.Second).UTC().Format(time.RFC3339)
	queue := u.pickQueue()
	placeholders := strings.NewReplacer("SOON", soon, "QUEUE", path.Base(queue))
	u.submitTo(queue, "ada", mixedJob, placeholders.Replace(strings.Join(fields, ", ")))
}

// tendMixedJob releases a held job, and stops a job whose own fields keep it from starting.
func (u *users) tendMixedJob(job *pb.Job) {
	c := u.c
	if job.Held && job.HookHold == "" && job.Parent == "" {
		c.commitText(`change_job {job_id: %q, change {held: false}}`, job.Id)
	}
	hasWaited := time.Since(time.UnixMilli(job.SubmittedMs)) > patience
	if mayNeverStart(job.Spec) && hasWaited && job.State == pb.JobState_JOB_STATE_PENDING && !job.StopRequested {
		c.commitText(`stop_job {job_id: %q, reason: "the job does not start"}`, job.Id)
	}
}

// mayFailWithoutFault reports whether a job's own fields can make it fail.
func mayFailWithoutFault(j *pb.Job) bool {
	mayLoseIndices := isMixedJob(j) && state.IsParentJob(j) && mayNeverStart(j.Spec)
	hasSlowSite := j.Spec.Labels[slowSiteLabel] != "" && (j.ArrayIndex == 1 || state.IsParentJob(j)) // that site must fail
	return j.Spec.TimeLimitMs > 0 || j.Spec.NoRequeue || mayLoseIndices || hasSlowSite
}

func mayNeverStart(spec *pb.JobSpec) bool {
	return spec.NoPreempt || spec.Reservation != "" || spec.Placement != nil
}

// checkPlacement compares a new attempt with the fields of its job.
func (p *promises) checkPlacement(old, job *pb.Job) {
	c := p.c
	st := c.State()
	if old.GetHeld() || time.Now().UnixMilli() < job.Spec.StartAfterMs {
		c.Failf("job %s has started while it was held or before its start time", job.Id)
	}
	if limit := st.Job(job.Parent).GetSpec().GetArray().GetParallel(); limit > 0 {
		running := c.users.unfinishedJobs(func(j *pb.Job) bool { return j.Parent == job.Parent && j.State == pb.JobState_JOB_STATE_RUNNING })
		if len(running) > int(limit) {
			c.Failf("%d indices of %s run, but the limit is %d", len(running), job.Parent, limit)
		}
	}
	placement := job.Spec.Placement
	if placement == nil {
		return
	}
	var nodes, racks []string
	for task := range st.JobTasks(job.Id, job.Epoch) {
		if placement.OnePerNode && slices.Contains(nodes, task.NodeId) {
			c.Failf("job %s has one_per_node, but two tasks on %s", job.Id, task.NodeId)
		}
		nodes = append(nodes, task.NodeId)
		racks = append(racks, c.nodeByID(task.NodeId).rack)
	}
	racks = slices.Compact(racks)
	if match := placement.Where.GetMatch(); match.GetKey() == "node" {
		if !slices.Equal(slices.Compact(nodes), match.Values) {
			c.Failf("job %s runs outside the nodes %q", job.Id, match.Values)
		}
		return
	}
	if placement.Within != "" && len(racks) > 1 || placement.Where != nil && !slices.Equal(racks, placement.Where.GetMatch().GetValues()) {
		c.Failf("job %s runs in the racks %q, although it has the placement %v", job.Id, racks, placement)
	}
}

func (p *promises) checkVictimIsPreemptible(victim *pb.Job, kind pb.EvictionKind) {
	if victim.GetSpec().GetNoPreempt() && state.IsPreemption(kind) {
		p.c.Failf("job %s is preempted, although it is not preemptible", victim.Id)
	}
}
