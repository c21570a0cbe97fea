package simulate

import (
	"container/heap"
	"fmt"
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

// simulatedAgent stands in for a node's agent. It starts no processes, and reports task starts,
// completions and stops without delay.
type simulatedAgent struct {
	node          *pb.Node
	firstChartRow int // Gantt chart row of the node's first device
	seq           uint64
	reports       []*pb.TaskReport
	tasks         map[string]*attempt // by task ID
}

// attempt is one attempt of a simulated job.
type attempt struct {
	job       *simulatedJob
	epoch     uint64
	worldSize int
	tasks     []placedTask
	started   time.Duration
	running   bool // all tasks have started
	ended     bool
	devices   []deviceUse
}

type placedTask struct {
	id    string
	agent *simulatedAgent
}

// deviceUse is a share of one device, which is identified by its Gantt chart row.
type deviceUse struct {
	row   int
	milli int32
}

// completion is the time at which an attempt will finish its job's work.
type completion struct {
	at      time.Duration
	attempt *attempt
}

// completionHeap is a min-heap ordered by time, then by submission order.
type completionHeap []completion

func (h completionHeap) Len() int      { return len(h) }
func (h completionHeap) Swap(a, b int) { h[a], h[b] = h[b], h[a] }
func (h completionHeap) Less(a, b int) bool {
	if h[a].at != h[b].at {
		return h[a].at < h[b].at
	}
	return h[a].attempt.job.number < h[b].attempt.job.number
}
func (h *completionHeap) Push(x any) { *h = append(*h, x.(completion)) }
func (h *completionHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}

const gpuMemoryBytes = 80 << 30 // per simulated device

func newSimulatedAgent(w *simulation, number int, n *Node) *simulatedAgent {
	id := fmt.Sprintf("n-%06d", number)
	node := &pb.Node{Id: id, Name: n.Name, Addr: id + ":7301", BootId: "simulated", CpuMilli: n.CPUMilli, MemoryBytes: n.MemoryBytes,
		PortMin: 20000, PortMax: 29999, NumaNodes: 1}
	for i := range n.GPUs {
		node.Devices = append(node.Devices, &pb.Device{Id: fmt.Sprintf("%s.%03d", id, i), Kind: "gpu", Vendor: "scripted", Model: n.Model,
			MemoryBytes: gpuMemoryBytes, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, Index: int32(i), NumaNode: -1})
	}
	return &simulatedAgent{node: node, firstChartRow: w.stats.firstRowByNode[number], tasks: map[string]*attempt{}}
}

func (a *simulatedAgent) queueReport(w *simulation, r *pb.TaskReport) {
	if len(a.reports) == 0 {
		w.agentsWithReports = append(w.agentsWithReports, a)
	}
	ms := startUnixMS + w.now.Milliseconds()
	if r.State == pb.TaskState_TASK_STATE_RUNNING {
		r.StartedMs = ms
	} else {
		r.EndedMs = ms
	}
	a.reports = append(a.reports, r)
}

// handleMessage applies the task assignments in a message from the controller.
func (a *simulatedAgent) handleMessage(w *simulation, m *pb.ServerMessage) {
	d := m.GetDesired()
	for _, order := range d.GetAssignments() {
		t := order.Task
		switch {
		case t.Desired == pb.TaskDesired_TASK_DESIRED_STOP:
			a.stopTask(w, t)
		case a.tasks[t.Id] == nil && t.State == pb.TaskState_TASK_STATE_ASSIGNED:
			a.startTask(w, order)
		}
	}
	for _, id := range d.GetForget() {
		delete(a.tasks, id)
	}
}

func (a *simulatedAgent) startTask(w *simulation, order *pb.Assignment) {
	t := order.Task
	j := w.byID[t.JobId]
	r := w.stats.liveAttempts[j]
	if r == nil || r.epoch != t.Epoch {
		r = &attempt{job: j, epoch: t.Epoch, worldSize: int(order.Attempt.GetWorldSize())}
		w.stats.liveAttempts[j] = r
	}
	a.tasks[t.Id] = r
	r.tasks = append(r.tasks, placedTask{t.Id, a})
	for _, g := range order.Allocation.GetDevices() {
		i := slices.IndexFunc(a.node.Devices, func(d *pb.Device) bool { return d.Id == g.DeviceId })
		r.devices = append(r.devices, deviceUse{a.firstChartRow + i, g.ShareMilli})
	}
	a.queueReport(w, &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_RUNNING})
	if len(r.tasks) == r.worldSize {
		w.startAttempt(r)
	}
}

// stopTask stops a task. Stopping the first task of a gang interrupts the whole attempt.
func (a *simulatedAgent) stopTask(w *simulation, t *pb.Task) {
	r := a.tasks[t.Id]
	if r == nil { // the task never started
		a.queueReport(w, &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_STOPPED})
		return
	}
	if r.ended && !slices.ContainsFunc(r.tasks, func(x placedTask) bool { return x.id == t.Id }) {
		return // already reported
	}
	if !r.ended {
		r.ended = true
		w.interruptAttempt(r)
	}
	r.tasks = slices.DeleteFunc(r.tasks, func(x placedTask) bool { return x.id == t.Id })
	a.queueReport(w, &pb.TaskReport{TaskId: t.Id, Epoch: t.Epoch, State: pb.TaskState_TASK_STATE_STOPPED})
}

// startAttempt starts the work of an attempt once all of its tasks are running, and schedules the
// completion.
func (s *simulation) startAttempt(r *attempt) {
	j := r.job
	r.running, r.started = true, s.now
	j.attempts++
	if j.firstRun < 0 {
		j.firstRun = s.now
	}
	s.stats.recordStart(r)
	heap.Push(&s.completions, completion{s.now + s.restartOverhead(j) + j.work - j.checkpointedWork, r})
}

// restartOverhead returns the time that the job's current attempt spends before resuming work. The
// first attempt has no overhead.
func (s *simulation) restartOverhead(j *simulatedJob) time.Duration {
	if j.attempts > 1 {
		return s.opts.Restart
	}
	return 0
}

// interruptAttempt stops an attempt before it completes. Work since the last checkpoint is lost.
func (s *simulation) interruptAttempt(r *attempt) {
	j := r.job
	if !r.running {
		s.stats.recordPreemption(r, 0, 0)
		return
	}
	done := j.checkpointedWork + max(0, s.now-r.started-s.restartOverhead(j))
	kept := done
	if every := s.opts.Checkpoint; every > 0 {
		kept = max(j.checkpointedWork, done/every*every)
	}
	j.checkpointedWork = kept
	s.stats.recordPreemption(r, done-kept, s.opts.Restart)
}

// finishJob records that an attempt has completed its job.
func (s *simulation) finishJob(r *attempt) {
	s.unfinished--
	r.job.finished = s.now
	s.stats.recordFinish(r)
}
