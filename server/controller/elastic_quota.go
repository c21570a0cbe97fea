package controller

import (
	"slices"
	"strings"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/scheduler"
	"llmos/server/scheduler/elastic"
)

// guaranteedElasticGPUs returns the most GPUs that each job would get if the measured elastic jobs
// below a queue divided only that queue's quota. A job gets at least that many as its target, because
// elastic.AllocateGPUs knows neither the quotas nor the GPUs that a queue can reclaim.
func (c *Controller) guaranteedElasticGPUs(s *scheduler.Snapshot, entries []elasticEntry, jobs []elastic.Job) []int {
	var queues []string
	members := map[string][]int{}
	unused := map[string]int64{} // thousandths of a GPU
	isMeasured := map[string]bool{}
	for i, en := range entries {
		isMeasured[jobs[i].ID] = true
		for name := state.JobQueue(en.entry.job.Spec); name != ""; name = state.QueueParent(name) {
			quota := gpuQuota(c.st.Queue(name))
			if quota == 0 {
				continue
			}
			if members[name] == nil {
				queues = append(queues, name)
			}
			members[name] = append(members[name], i)
			unused[name] = quota
		}
	}
	gpus := make([]int, len(jobs))
	if len(queues) == 0 {
		return gpus
	}
	for i := range s.Running {
		run := &s.Running[i]
		for name := run.Queue; name != ""; name = state.QueueParent(name) {
			if members[name] != nil && !isMeasured[run.JobID] {
				unused[name] -= coveredGPUShare(c.st.Queue(name), run)
			}
		}
	}
	gpusPerNode := 0
	for i := range s.Nodes {
		gpusPerNode = max(gpusPerNode, len(s.Nodes[i].Devices))
	}
	for _, queue := range queues {
		var group []elastic.Job
		for _, i := range members[queue] {
			job := jobs[i]
			job.Curve = elastic.NewSpeedCurve(&entries[i].entry.profile, job.Limits, gpusPerNode, len(s.Nodes))
			group = append(group, job)
		}
		total := min(int(max(0, unused[queue])/wholeDeviceShare), gpusPerNode*len(s.Nodes))
		for k, n := range elastic.DivideGPUs(group, total, elastic.DefaultPolicy()) {
			i := members[queue][k]
			gpus[i] = max(gpus[i], n)
		}
	}
	return gpus
}

// gpuQuota returns a queue's quota for all GPU models together, in thousandths of a GPU.
func gpuQuota(q *pb.Queue) (quota int64) {
	for _, l := range q.GetLimits() {
		if l.Resource == "gpu" {
			return l.Nominal
		}
		if strings.HasPrefix(l.Resource, "gpu:") {
			quota += l.Nominal
		}
	}
	return quota
}

// coveredGPUShare returns the thousandths of a GPU that an attempt uses of the queue's GPU quotas.
func coveredGPUShare(q *pb.Queue, run *scheduler.RunningAttempt) (share int64) {
	for _, used := range run.Demand().Models {
		covers := func(l *pb.QuotaLimit) bool {
			model, isModel := strings.CutPrefix(l.Resource, "gpu:")
			return l.Resource == "gpu" || isModel && taskconventions.GPUModelMatches(model, used.Model)
		}
		if slices.ContainsFunc(q.GetLimits(), covers) {
			share += used.Share
		}
	}
	return share
}
