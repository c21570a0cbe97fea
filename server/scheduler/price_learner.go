package scheduler

import (
	"slices"
	"strings"

	"llmos/server/scheduler/packing"
)

// PriceLearner learns the workload mix from arriving jobs and computes the prices for
// Snapshot.Packing. The component that builds snapshots owns the learner.
//
// A PriceLearner tracks a bounded number of shapes and models, and is not safe for concurrent use.
// Each new leader starts with an empty learner. Until the first job arrives there are no prices,
// and the scheduler scores by fixed weights.
type PriceLearner struct {
	mix    packing.WorkloadMix
	models []string // names by packing model index; append-only
	sizes  []int64  // device memory in bytes, by model; 0 if no node had the model yet
	prices *packing.Prices
	nodes  int // node count when prices was computed
}

// fleetChangeDivisor triggers new prices when the node count has changed by at least
// 1/fleetChangeDivisor.
const fleetChangeDivisor = 20

// RecordArrival adds the tasks of a submitted job to the workload mix.
func (l *PriceLearner) RecordArrival(job *Job) {
	for i := range job.Roles {
		role := &job.Roles[i]
		l.mix.RecordArrivals(l.packingShape(&role.Task), int(role.Count))
	}
}

// RecordDeparture records that the given number of tasks ended.
func (l *PriceLearner) RecordDeparture(tasks int) { l.mix.RecordDepartures(tasks) }

// Prices returns the prices for a snapshot of nodes, or nil if no job has arrived. It returns the
// same value until the workload mix or the node count has changed enough to require new prices.
func (l *PriceLearner) Prices(nodes []Node) *packing.Prices {
	moved := len(nodes) - l.nodes
	if !l.mix.NeedsRefresh() && (l.prices == nil || max(moved, -moved)*fleetChangeDivisor < l.nodes) {
		return l.prices
	}
	if l.mix.ArrivalCount() > 0 && len(nodes) > 0 {
		l.prices, l.nodes = packing.ComputePrices(&l.mix, l.summarizeFleet(nodes)), len(nodes)
	}
	return l.prices
}

// packingModelName returns the model name of a device for package packing. Each MIG profile counts
// as a separate model.
func packingModelName(model, profile string) string {
	if profile == "" {
		return model
	}
	return model + "/" + profile
}

// internModel returns the index of a model name, adding the name if necessary. It returns -1 if
// there are too many models.
func (l *PriceLearner) internModel(name string) int {
	at := slices.Index(l.models, name)
	if at < 0 && len(l.models) < packing.MaxModels {
		at = len(l.models)
		l.models, l.sizes = append(l.models, name), append(l.sizes, 0)
	}
	return at
}

// packingShape converts a task request for package packing. Models that are known to have less
// device memory than requested are excluded.
func (l *PriceLearner) packingShape(t *TaskRequest) packing.TaskShape {
	s := packing.TaskShape{CPU: t.CPU, Memory: t.Memory, GPUs: t.GPUs, Models: packing.AllModels}
	if t.GPUs <= 0 {
		return s
	}
	if s.Share = wholeDeviceShare; t.Share > 0 && t.Share < wholeDeviceShare {
		s.Share = t.Share
	}
	names := t.Models
	if names == nil && t.Model != "" {
		names = []string{t.Model}
	}
	if names != nil {
		s.Models = 0
	}
	for _, name := range names {
		l.internModel(packingModelName(name, t.Profile))
	}
	for m, name := range l.models {
		model, profile, _ := strings.Cut(name, "/")
		if t.AcceptsModel(model) && profile == t.Profile && (l.sizes[m] == 0 || l.sizes[m] >= t.GPUMemory) {
			s.Models |= 1 << uint(m)
		} else {
			s.Models &^= 1 << uint(m)
		}
	}
	return s
}

// summarizeFleet sums the capacity of nodes by device model. The CPU and memory of a node count
// toward the model of the node's first device.
func (l *PriceLearner) summarizeFleet(nodes []Node) packing.Fleet {
	var fleet packing.Fleet
	for i := range nodes {
		n := &nodes[i]
		for j := range n.Devices {
			d := &n.Devices[j]
			m := l.internModel(packingModelName(d.Model, d.Profile))
			if m < 0 {
				continue
			}
			for len(fleet) <= m {
				fleet = append(fleet, packing.ModelCapacity{Name: l.models[len(fleet)]})
			}
			l.sizes[m] = d.Memory
			fleet[m].GPUs++
			if d.Available {
				fleet[m].Free += int64(d.ShareFree)
			}
			if j == 0 {
				fleet[m].CPU += n.CPU
				fleet[m].Memory += n.Memory
				fleet[m].NodeGPUs = max(fleet[m].NodeGPUs, int64(len(n.Devices)))
				fleet[m].NodeCPU = max(fleet[m].NodeCPU, n.CPU)
			}
		}
	}
	return fleet
}
