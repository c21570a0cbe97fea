package scheduler_test

import (
	"fmt"
	"math/rand"

	"pgregory.net/rapid"

	"llmos/server/scheduler"
)

var sampleJobNames = []string{"store", "web", "shard"}

// clusterGenerator generates random clusters from one seed. If rapid drew each value separately,
// most clusters would be too small to exercise the scheduler.
type clusterGenerator struct{ *rand.Rand }

func drawClusterGenerator(t *rapid.T) clusterGenerator {
	return clusterGenerator{rand.New(rand.NewSource(rapid.Int64().Draw(t, "seed")))}
}

// oneIn returns true with a probability of 1/n.
func (d clusterGenerator) oneIn(n int) bool { return d.Intn(n) == 0 }

func pickOne[T any](d clusterGenerator, choice ...T) T { return choice[d.Intn(len(choice))] }

// constrainedSnapshot returns a random snapshot whose nodes have labels, GPU islands, NUMA nodes
// and MIG slices, and whose jobs have placement constraints.
func (d clusterGenerator) constrainedSnapshot() scheduler.Snapshot {
	var s scheduler.Snapshot
	for i := range 3 + d.Intn(6) {
		s.Nodes = append(s.Nodes, d.randomNode(fmt.Sprintf("n%02d", i), true))
	}
	for i := range d.Intn(4) {
		run := scheduler.RunningAttempt{JobID: fmt.Sprintf("r-%d", i), Name: pickOne(d, sampleJobNames...), Ending: d.oneIn(4)}
		for _, n := range s.Nodes {
			if d.oneIn(3) {
				run.Slots = append(run.Slots, scheduler.Slot{NodeID: n.ID})
			}
		}
		s.Running = append(s.Running, run)
	}
	for i := range 2 + d.Intn(8) {
		job := d.randomJob(i)
		for range d.Intn(3) {
			d.addConstraints(&job, s.Nodes)
		}
		s.Pending = append(s.Pending, job)
	}
	return s
}

// randomNode returns a random node that is usually ready and idle. If withAttributes is true, the
// node also has the attributes that placement constraints refer to.
func (d clusterGenerator) randomNode(id string, withAttributes bool) scheduler.Node {
	n := scheduler.Node{ID: id, Name: "host-" + id, CPU: 1000 * (4 + d.Int63n(13)), Memory: (8 + d.Int63n(25)) << 30, PortMin: 20000, PortMax: 20000 + d.Int31n(8)}
	if d.oneIn(8) {
		n.Status = pickOne(d, scheduler.NodeUnreachable, scheduler.NodeLost)
	}
	n.CPUFree, n.MemFree = n.CPU, n.Memory
	if d.oneIn(3) {
		n.CPUFree, n.MemFree = d.Int63n(n.CPU+1), d.Int63n(n.Memory+1)
	}
	for i := range d.Intn(6) {
		m := sampleGPUModels[d.Intn(len(sampleGPUModels))]
		dev := scheduler.Device{ID: fmt.Sprintf("%s.%d", id, i), Model: m.name, Memory: m.memory, MemFree: m.memory, ShareFree: 1000, Available: !d.oneIn(10)}
		if d.oneIn(5) {
			dev.ShareFree = 100 * d.Int31n(11)
			dev.MemFree = m.memory * int64(dev.ShareFree) / 1000
		}
		if withAttributes {
			dev.NUMA, dev.Island = d.Int31n(3)-1, pickOne(d, "", "x", "y")
			if d.oneIn(5) {
				dev.Profile = "1g.10gb"
			}
		}
		n.Devices = append(n.Devices, dev)
	}
	if !withAttributes {
		return n
	}
	n.Labels, n.Drained = map[string]string{}, d.oneIn(10)
	for _, label := range []string{"rack", "zone", "disk", "nvlink_domain"} {
		if v := d.Intn(4); v > 0 {
			n.Labels[label] = fmt.Sprint(label, v)
		}
	}
	if d.oneIn(2) {
		n.Artifacts = []scheduler.InputArtifact{{ID: "corpus", Bytes: 1 << 40}}
	}
	return n
}

func (d clusterGenerator) randomJob(i int) scheduler.Job {
	job := scheduler.Job{ID: fmt.Sprintf("j%02d", i), Priority: d.Int31n(2), Submit: uint64(i), WaitedMS: pickOne[int64](d, 0, 60_000)}
	worldSize := int32(0)
	for range 1 + d.Intn(5)/3 {
		r := scheduler.Role{Name: "w", Count: 1 + d.Int31n(4), Task: scheduler.TaskRequest{CPU: 500 * d.Int63n(4), Memory: d.Int63n(4) << 30,
			GPUs: pickOne[int32](d, 0, 1, 1, 2, 3), Ports: pickOne[int32](d, 0, 0, 1)}}
		if r.Task.GPUs > 0 {
			r.Task.Model, r.Task.GPUMemory = pickOne(d, "", "", "A100-40", "H100-80"), pickOne[int64](d, 0, 0, 10<<30)
			if d.oneIn(3) {
				r.Task.Share = 50 * (1 + d.Int31n(19))
			}
		}
		worldSize += r.Count
		job.Roles = append(job.Roles, r)
	}
	job.Rendezvous = worldSize > 1
	return job
}

func (d clusterGenerator) randomNodeExpr(depth int) scheduler.NodeExpr {
	several := func() []scheduler.NodeExpr {
		return []scheduler.NodeExpr{d.randomNodeExpr(depth - 1), d.randomNodeExpr(depth - 1)}
	}
	kind := d.Intn(5)
	if depth == 0 {
		kind = 4
	}
	switch kind {
	case 0:
		return scheduler.NodeExpr{All: several()}
	case 1:
		return scheduler.NodeExpr{Any: several()}
	case 2:
		e := d.randomNodeExpr(depth - 1)
		return scheduler.NodeExpr{Not: &e}
	}
	m := &scheduler.LabelMatch{Key: pickOne(d, "rack", "zone", "disk", "node", "gpu_model", "nothing")}
	for range d.Intn(4) {
		m.Values = append(m.Values, pickOne(d, "rack1", "rack2", "zone1", "zone2", "disk1", "n00", "host-n01", "A100-40", "H100-80"))
	}
	return scheduler.NodeExpr{Match: m}
}

// addConstraints adds random placement constraints to a job.
func (d clusterGenerator) addConstraints(j *scheduler.Job, nodes []scheduler.Node) {
	label := func() string { return pickOne(d, "node", "rack", "zone", "disk") }
	switch d.Intn(10) {
	case 0:
		e := d.randomNodeExpr(2)
		j.Where = &e
	case 1:
		j.Within = label()
	case 2:
		j.Prefer = label()
	case 3:
		j.Spread, j.Skew = label(), 1+d.Int31n(2)
	case 4:
		j.Near = []string{pickOne(d, sampleJobNames...)}
	case 5:
		j.Apart = []string{pickOne(d, sampleJobNames...)}
		j.ID = fmt.Sprintf("%s-%d", pickOne(d, sampleJobNames...), 100+j.Submit)
	case 6:
		for _, n := range nodes {
			if d.oneIn(2) {
				j.Avoid = append(j.Avoid, n.ID)
			}
		}
	case 7:
		j.Inputs = []scheduler.InputArtifact{{ID: "corpus", Bytes: 1 << 40}}
	case 8:
		task := &j.Roles[0].Task
		task.NUMA = true
		if d.oneIn(2) {
			task.Model, task.Models = "", []string{"A100-40", "T4-16"}
		} else if task.Share == 0 && task.GPUs > 0 {
			task.Model, task.GPUMemory, task.Profile = "", 0, "1g.10gb"
		}
	case 9:
		r := &j.Roles[0]
		r.Min = 1 + d.Int31n(r.Count)
	}
}
