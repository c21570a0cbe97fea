package controller

import (
	"llmos/server/scheduler"
	"llmos/server/scheduler/predict"
)

// setPriorityIndexes sets the Index of pending and running jobs if the policy uses OrderIndex. The
// index is the job's expected remaining cost from predict.GittinsRanker, multiplied by the queue's
// usage penalty. The penalty is the queue's share of recent usage relative to its weight.
func (c *Controller) setPriorityIndexes(s *scheduler.Snapshot) {
	if c.schedulerPolicy().Order != scheduler.OrderIndex {
		return
	}
	factors := computeUsagePenalties(s)
	for i := range s.Pending {
		j := &s.Pending[i]
		age := int64(0)
		if e := c.view.jobs[j.ID]; e != nil {
			age = e.job.RunMs
		}
		j.Index = factors.forQueue(j.Queue) * c.ranker.PriorityIndex(rankerKey(j.Queue, j.User, jobGPUEquivalents(j)), age)
	}
	for i := range s.Running {
		r := &s.Running[i]
		e := c.view.jobs[r.JobID]
		age := e.job.RunMs
		if startMS := e.attempt.GetRunningMs(); startMS > 0 {
			age += max(0, s.NowMS-startMS)
		}
		r.Index = factors.forQueue(r.Queue) * c.ranker.PriorityIndex(rankerKey(r.Queue, r.User, e.gpuEquivalents()), age)
	}
}

// gpuEquivalents returns the size of the job's spec in GPU equivalents, regardless of the current
// size of an elastic attempt.
func (e *jobEntry) gpuEquivalents() float64 { return jobGPUEquivalents(&e.value) }

// millicoresPerGPU is the amount of CPU that counts as one GPU when measuring the size of a job.
const millicoresPerGPU = 8000

// jobGPUEquivalents returns the size of a job in GPUs, including fractional shares. If the CPU
// request converts to more GPUs, that value is used instead.
func jobGPUEquivalents(j *scheduler.Job) float64 {
	d := j.Demand(nil)
	return max(float64(d.Share)/1000, float64(d.CPU)/millicoresPerGPU, 1e-3)
}

func rankerKey(queue, user string, width float64) predict.RankerKey {
	return predict.RankerKey{Group: queue + "\x00" + user, Width: width}
}

// minUsagePenalty is the lower bound of a queue's usage penalty. It keeps an idle queue from
// outranking all other queues by an unbounded factor.
const minUsagePenalty = 0.02

// queueUsagePenalties holds the factor by which recent usage scales the priority index of each
// queue's jobs.
type queueUsagePenalties struct {
	byQueue   map[string]float64
	idleQueue float64 // factor for queues without recent usage
}

// forQueue returns the usage penalty of a queue.
func (p queueUsagePenalties) forQueue(queue string) float64 {
	if f, known := p.byQueue[queue]; known {
		return f
	}
	return p.idleQueue
}

// computeUsagePenalties derives the usage penalties from the queue weights and the past usage in a
// snapshot.
func computeUsagePenalties(s *scheduler.Snapshot) queueUsagePenalties {
	weights, sum := map[string]float64{}, 0.0
	for i := range s.Queues {
		weights[s.Queues[i].Name] = max(1, s.Queues[i].Weight)
		sum += max(1, s.Queues[i].Weight)
	}
	t := queueUsagePenalties{byQueue: map[string]float64{}, idleQueue: 1}
	used, total := map[string]float64{}, 0.0
	for _, p := range s.Past {
		used[p.Queue] += p.Fraction
		total += p.Fraction
	}
	if total <= 0 || len(weights) < 2 {
		return t
	}
	t.idleQueue = minUsagePenalty
	for queue, part := range used { // unordered: each entry is computed independently
		fair := sum / float64(len(weights)) // mean queue weight
		t.byQueue[queue] = minUsagePenalty + part/total*fair/max(1, weights[queue])
	}
	return t
}
