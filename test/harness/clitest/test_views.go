package clitest

import (
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// ServiceView returns a view of a service at revision 1 with the given desired replica count.
func ServiceView(wanted int32, replicas ...*pb.ReplicaView) *pb.JobView {
	return &pb.JobView{Job: &pb.Job{Id: "chat-1", State: pb.JobState_JOB_STATE_RUNNING, Spec: &pb.JobSpec{Name: "chat", Kind: pb.JobKind_JOB_KIND_SERVICE},
		Serving: &pb.ServiceStatus{Replicas: wanted, Revision: 1, Rollout: pb.RolloutState_ROLLOUT_STATE_DONE}}, Replicas: replicas}
}

// CrashedView returns a view of a service that has no replica after some rounds of crashes.
func CrashedView(rounds int32) *pb.JobView {
	v := ServiceView(1)
	v.Job.Serving.Crashes = &pb.CrashSeries{Revision: 1, Rounds: rounds, RoundMs: int64(rounds)}
	return v
}

// ReplicaView returns the view of replica n of the service chat-1.
func ReplicaView(n int, state pb.JobState, ready bool, reason string) *pb.ReplicaView {
	return &pb.ReplicaView{JobId: fmt.Sprintf("chat-1_%d", n), State: state, Reason: reason, Status: &pb.ReplicaStatus{Revision: 1, Ready: ready}}
}

// JobPending and JobRunning abbreviate the states of replicas.
const (
	JobPending = pb.JobState_JOB_STATE_PENDING
	JobRunning = pb.JobState_JOB_STATE_RUNNING
)

// JobView returns a view of a job with the given number of tasks, submitted secondsAgo seconds
// before noon.
func JobView(id string, state pb.JobState, tasks int, secondsAgo int64) *pb.JobView {
	v := &pb.JobView{Job: &pb.Job{Id: id, State: state, SubmittedMs: FixedNow.UnixMilli() - secondsAgo*1000, Epoch: 1,
		Spec: &pb.JobSpec{Roles: []*pb.RoleSpec{{Name: "worker", Count: int32(tasks), Resources: &pb.Resources{Gpus: 1}}}}}}
	for rank := range tasks {
		t := &pb.Task{JobId: id, Rank: int32(rank), NodeId: "n-" + string(rune('a'+rank))}
		if state == pb.JobState_JOB_STATE_RUNNING {
			t.State = pb.TaskState_TASK_STATE_RUNNING
		}
		v.Tasks = append(v.Tasks, t)
	}
	return v
}

// ExampleJobs returns jobs in several states.
func ExampleJobs() *pb.ListJobsResponse {
	running := JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 95)
	running.Progress = []*pb.Progress{{Rank: 1, Step: 1}, {Rank: 0, Step: 120, Steps: 400, Values: map[string]float64{"loss": 1.8312, "tokens_per_s": 5400}}}
	wide := JobView("a-rather-long-name-for-a-job-17", pb.JobState_JOB_STATE_RUNNING, 3, 7200)
	wide.Job.Spec.Roles[0].Resources.GpuShareMilli = 250
	pending := JobView("second-1", pb.JobState_JOB_STATE_PENDING, 4, 12)
	pending.Job.Epoch, pending.Tasks = 0, nil
	pending.WaitingReason = "needs 4 devices at once on nodes that have 2 free, and that is the whole of a long explanation that goes on"
	failed := JobView("bad-3", pb.JobState_JOB_STATE_FAILED, 1, 400_000)
	failed.Job.Reason, failed.Job.Spec.Roles[0].Resources = "rank 0: exit 7", nil
	done := JobView("charlm-2", pb.JobState_JOB_STATE_SUCCEEDED, 1, 300)
	done.Job.StartedMs, done.Job.FinishedMs = done.Job.SubmittedMs+1000, done.Job.SubmittedMs+73_000
	return &pb.ListJobsResponse{Jobs: []*pb.JobView{running, wide, pending, failed, done}}
}

// ExampleNodes returns a ready, a silent and a lost node.
func ExampleNodes() *pb.ListNodesResponse {
	device := func(id, model string, index int32, health pb.DeviceHealth) *pb.Device {
		return &pb.Device{Id: id, Kind: "gpu", Model: model, Index: index, Health: health}
	}
	ok := pb.DeviceHealth_DEVICE_HEALTH_OK
	stale := device("GPU-3", "A100-40GB", 0, pb.DeviceHealth_DEVICE_HEALTH_STALE)
	stale.Reason = "the prober is silent since 12:00"
	return &pb.ListNodesResponse{Nodes: []*pb.NodeView{
		{Tasks: 3, Node: &pb.Node{Id: "n-a", Name: "gpu-1", Addr: "10.0.0.1:7301", State: pb.NodeState_NODE_STATE_READY, CpuMilli: 64_000, MemoryBytes: 512 << 30,
			Devices: []*pb.Device{device("GPU-1", "H100-80GB", 0, ok), device("GPU-2", "H100-80GB", 1, ok)},
			Engine:  &pb.ContainerEngine{Kind: "docker", Version: "27.1"}},
			Account: &pb.NodeAccount{DiskCapacity: 900 << 30, DiskAllocated: 200 << 30, CpuAllocated: 2500, MemoryAllocated: 3 << 29, Devices: []*pb.DeviceAccount{{DeviceId: "GPU-1", Model: "H100-80GB", ShareAllocated: 250}, {DeviceId: "GPU-2", Model: "H100-80GB", ShareAllocated: 1000}}}},
		{Node: &pb.Node{Id: "n-b", Name: "gpu-2", Addr: "10.0.0.2:7301", State: pb.NodeState_NODE_STATE_SILENT, CpuMilli: 8000, MemoryBytes: 16 << 30,
			Devices: []*pb.Device{stale, device("GPU-4", "H100-80GB", 1, ok)}}, Account: &pb.NodeAccount{}},
		{Node: &pb.Node{Id: "n-c", Name: "cpu-1", Addr: "10.0.0.3:7301", State: pb.NodeState_NODE_STATE_LOST, CpuMilli: 4000, MemoryBytes: 8 << 30,
			Engine: &pb.ContainerEngine{Socket: "/run/docker.sock"}}, Account: &pb.NodeAccount{}}, // the container runtime is no longer available
	}}
}

// ExampleClusterStatus returns a cluster with three servers, one of which is unreachable.
func ExampleClusterStatus() *pb.ClusterStatus {
	return &pb.ClusterStatus{ClusterId: "c-1", Name: "lab", LeaderId: "s-1", LeaderAddr: "10.0.0.1:7300", Term: 4, AppliedIndex: 120,
		NodesReady: 2, NodesTotal: 3, DevicesFree: 3, DevicesTotal: 4, JobsRunning: 2, JobsPending: 1,
		Servers: []*pb.ServerStatus{
			{Id: "s-1", Addr: "10.0.0.1:7300", Voter: true, Leader: true, Reachable: true, AppliedIndex: 120, Version: "1.1"},
			{Id: "s-2", Addr: "10.0.0.2:7300", Voter: true, Reachable: true, AppliedIndex: 119, Version: "1.0"},
			{Id: "s-3", Addr: "10.0.0.3:7300"}},
		Upgrade: &pb.Upgrade{StateVersion: 5, StateVersionNext: 5, RaiseInMs: -1, WaitsFor: "server s-3 at 10.0.0.3:7300 is unreachable and may run an older llmos version"}}
}

// JobLifecycleViews returns the views that WatchJob sends for a job that is pending, runs, fails,
// runs again and finishes.
func JobLifecycleViews() []*pb.JobView {
	step := func(epoch uint64, at int64) *pb.JobView {
		v := JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 0)
		v.Job.Epoch = epoch
		v.Attempt = &pb.Attempt{Epoch: epoch, State: pb.AttemptState_ATTEMPT_STATE_LIVE}
		if at > 0 {
			v.Progress = []*pb.Progress{{Step: at, Steps: 400, Values: map[string]float64{"loss": 4 - float64(at)/200, "tokens_per_s": 5400, "grad_norm": 0.5}}}
		}
		return v
	}
	pending := JobView("train-1", pb.JobState_JOB_STATE_PENDING, 2, 0)
	pending.Job.Epoch, pending.Tasks, pending.WaitingReason = 0, nil, "needs 2 devices; 1 is free"
	ending := step(1, 120)
	ending.Attempt.State, ending.Attempt.Cause = pb.AttemptState_ATTEMPT_STATE_ENDING, "rank 1: exit 3"
	again := JobView("train-1", pb.JobState_JOB_STATE_PENDING, 2, 0)
	again.Attempt, again.WaitingReason = ending.Attempt, "is being placed again"
	done := step(2, 400)
	done.Job.State, done.Job.StartedMs, done.Job.FinishedMs = pb.JobState_JOB_STATE_SUCCEEDED, 1000, 76_000
	return []*pb.JobView{pending, pending, step(1, 0), step(1, 10), step(1, 120), ending, again, step(2, 0), step(2, 100), step(2, 300), done}
}
