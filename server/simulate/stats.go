package simulate

import (
	"slices"
	"time"
)

// statsRecorder accumulates the statistics from which a Result is built.
type statsRecorder struct {
	now            time.Duration
	devices        int
	firstRowByNode []int    // first Gantt chart row of each node
	rows           []string // node name of each Gantt chart row
	liveAttempts   map[*simulatedJob]*attempt
	users          []string
	infeasible     int
	rejected       int

	busy              float64 // devices allocated now, including fractions
	pending           int
	inSystem          int
	jobSeconds        float64 // integral of inSystem over time
	busyDeviceSeconds float64 // integral of busy over time

	demand, allocated []float64 // devices requested and allocated now, by user
	received, fair    []float64 // device seconds by user: actual, and under max-min fairness
	ratesStale        bool      // demand has changed since rates was computed
	rates             []float64 // current max-min fair share of each user, in devices

	preemptions          int
	lostWork             float64     // device seconds repeated, excluding restart overhead
	restartDeviceSeconds float64     // device seconds spent on restarts
	mix                  []taskShape // see typicalTaskMix
	nextSampleAt         time.Duration
	sampleInterval       time.Duration
	fragmentedSum        float64 // fragmented devices, summed over samples
	idleSum              float64

	load []LoadSample
	bars []GanttBar
	done []*simulatedJob
}

// LoadSample is the cluster's load at one moment.
type LoadSample struct {
	At      time.Duration // since the start of the trace
	Busy    float64       // allocated devices
	Pending int           // pending jobs
}

// GanttBar is an interval in which a device was allocated to a job.
type GanttBar struct {
	Row      int // index into Result.Rows
	From, To time.Duration
	User     string
	Job      string
}

// Limits on the data kept for charts. When there are too many load samples or bars, every other one
// is dropped.
const (
	maxLoadSamples  = 20_000
	maxRecordedBars = 400_000
)

func newStatsRecorder(nodes []Node, jobs []*simulatedJob) *statsRecorder {
	m := &statsRecorder{liveAttempts: map[*simulatedJob]*attempt{}}
	for i := range nodes {
		m.firstRowByNode = append(m.firstRowByNode, len(m.rows))
		m.devices += nodes[i].GPUs
		for range nodes[i].GPUs {
			m.rows = append(m.rows, nodes[i].Name)
		}
	}
	index := map[string]int{}
	for _, j := range jobs {
		name := j.trace.User
		if name == "" {
			name = j.trace.Queue
		}
		at, ok := index[name]
		if !ok {
			at = len(m.users)
			index[name] = at
			m.users = append(m.users, name)
		}
		j.user = at
	}
	n := len(m.users)
	m.demand, m.allocated, m.received, m.fair, m.rates = make([]float64, n), make([]float64, n), make([]float64, n), make([]float64, n), make([]float64, n)
	return m
}

// deviceCount returns the number of devices that the job uses, including fractions.
func (j *simulatedJob) deviceCount() float64 {
	return float64(j.trace.Tasks*j.trace.GPUs) * float64(j.trace.GPUMilli) / 1000
}

// accumulateUntil advances the time integrals to time to.
func (sr *statsRecorder) accumulateUntil(to time.Duration) {
	dt := (to - sr.now).Seconds()
	if dt <= 0 {
		return
	}
	sr.now = to
	sr.busyDeviceSeconds += sr.busy * dt
	sr.jobSeconds += float64(sr.inSystem) * dt
	if sr.ratesStale {
		sr.ratesStale = false
		maxMinFairShares(sr.demand, float64(sr.devices), sr.rates)
	}
	for u := range sr.users {
		sr.received[u] += sr.allocated[u] * dt
		sr.fair[u] += sr.rates[u] * dt
	}
}

// maxMinFairShares divides capacity equally among users and stores the shares in out. No user gets
// more than want, and the surplus goes to the other users.
func maxMinFairShares(want []float64, capacity float64, out []float64) {
	order := make([]int, 0, len(want))
	for u := range want {
		out[u] = 0
		if want[u] > 0 {
			order = append(order, u)
		}
	}
	slices.SortFunc(order, func(a, b int) int {
		switch {
		case want[a] < want[b]:
			return -1
		case want[a] > want[b]:
			return 1
		}
		return a - b
	})
	for i, u := range order {
		out[u] = min(want[u], capacity/float64(len(order)-i))
		capacity -= out[u]
	}
}

func (sr *statsRecorder) recordSubmit(j *simulatedJob) {
	sr.pending++
	sr.inSystem++
	sr.demand[j.user] += j.deviceCount()
	sr.ratesStale = true
	j.jobSeconds = sr.jobSeconds
	sr.recordLoadSample()
}

func (sr *statsRecorder) recordStart(r *attempt) {
	j := r.job
	sr.pending--
	sr.busy += j.deviceCount()
	sr.allocated[j.user] += j.deviceCount()
	sr.recordLoadSample()
}

// recordAttemptEnd records the end of an attempt, whether it completed or was preempted.
func (sr *statsRecorder) recordAttemptEnd(r *attempt) {
	j := r.job
	held := sr.now - r.started
	j.allocatedTime += held
	sr.busy -= j.deviceCount()
	sr.allocated[j.user] -= j.deviceCount()
	delete(sr.liveAttempts, j)
	for _, d := range r.devices {
		sr.bars = append(sr.bars, GanttBar{Row: d.row, From: r.started, To: sr.now, User: sr.users[j.user], Job: j.trace.Name})
	}
	if len(sr.bars) > maxRecordedBars {
		sr.bars = KeepEveryOther(sr.bars)
	}
}

func (sr *statsRecorder) recordPreemption(r *attempt, lost, restart time.Duration) {
	sr.preemptions++
	if !r.running {
		delete(sr.liveAttempts, r.job)
		return
	}
	sr.recordAttemptEnd(r)
	sr.lostWork += lost.Seconds() * r.job.deviceCount()
	sr.restartDeviceSeconds += restart.Seconds() * r.job.deviceCount()
	sr.pending++
	sr.recordLoadSample()
}

func (sr *statsRecorder) recordFinish(r *attempt) {
	j := r.job
	sr.recordAttemptEnd(r)
	sr.inSystem--
	sr.demand[j.user] -= j.deviceCount()
	sr.ratesStale = true
	j.jobSeconds = sr.jobSeconds - j.jobSeconds
	sr.done = append(sr.done, j)
	sr.recordLoadSample()
}

func (sr *statsRecorder) recordLoadSample() {
	p := LoadSample{At: sr.now, Busy: sr.busy, Pending: sr.pending}
	if n := len(sr.load); n > 0 && sr.load[n-1].At == sr.now {
		sr.load[n-1] = p
		return
	}
	sr.load = append(sr.load, p)
	if len(sr.load) > 2*maxLoadSamples {
		sr.load = KeepEveryOther(sr.load)
	}
}

// KeepEveryOther drops every second element of v, in place.
func KeepEveryOther[T any](v []T) []T {
	out := v[:0]
	for i := 0; i < len(v); i += 2 {
		out = append(out, v[i])
	}
	return out
}
