package scheduler_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"llmos/server/scheduler"
)

// timeline is the state of a scenario other than nodes and jobs, such as the time, queues and
// reservations.
type timeline struct {
	nowMS        int64
	queues       []scheduler.Queue
	reservations []scheduler.Reservation
	sizes        []scheduler.DesiredSize
	history      scheduler.History
	reasons      bool // if true, placements are printed with their reasons
}

// runTimelineCommand runs one scenario command about time, queues or running jobs. A SPAN is a
// duration such as 90s, 10m or 2h.
//
//	now SPAN                         set the time, relative to 1970-01-01
//	policy KEY=VALUE ...             backfill=easy|conservative|none order=fair|fifo|index holdafter=SPAN minrun=SPAN ...
//	queue NAME [parent=P] [weight=2] [gpu=NOMINAL,BORROW,LEND] [running=N] [userrunning=N] [usergpus=N]
//	reserve NAME from=SPAN to=SPAN [nodes=a,b] [count=2] [queue=Q] [maintenance]
//	saved JOB                        record a checkpoint of the job at the current time
//	stopped JOB                      finish stopping a preempted attempt
//	lost NODE                        lose the node: its gangs stop, and claim their other slots for 2 minutes
//	size JOB COUNT                   set the desired task count of an elastic job
//	cancel JOB                       remove a pending job
//	unsize                           clear the desired task counts of all jobs
//	reasons                          print the reasons for all later placements
func (w *simulatedCluster) runTimelineCommand(t *testing.T, words []string) (output string) {
	t.Helper()
	switch words[0] {
	case "now":
		w.nowMS = parseDurationMS(t, words[1])
	case "policy":
		w.setPolicy(t, words[1:])
	case "queue":
		w.addQueue(t, words[1:])
	case "reserve":
		w.addReservation(t, words[1:])
	case "saved":
		run := w.running[words[1]]
		run.saved = w.nowMS
		w.running[words[1]] = run
	case "stopped":
		w.finishStoppingJob(t, words[1])
	case "lost":
		w.loseNode(t, words[1])
	case "size":
		w.sizes = append(w.sizes, scheduler.DesiredSize{JobID: words[1], Counts: []int32{int32(mustParseInt(t, words[2]))}})
	case "cancel":
		w.pending = slices.DeleteFunc(w.pending, func(j scheduler.Job) bool { return j.ID == words[1] })
	case "unsize":
		w.sizes = nil
	case "reasons":
		w.reasons = true
	default:
		t.Fatalf("the scenario has the unknown command %q", words[0])
	}
	return ""
}

func parseDurationMS(t *testing.T, s string) int64 {
	t.Helper()
	unit := map[byte]int64{'s': 1000, 'm': 60_000, 'h': 3_600_000}[s[len(s)-1]]
	if unit == 0 {
		return mustParseInt(t, s)
	}
	return mustParseInt(t, s[:len(s)-1]) * unit
}

func (w *simulatedCluster) setPolicy(t *testing.T, words []string) {
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "backfill":
			w.policy.Backfill = scheduler.BackfillPolicy(slices.Index([]string{"easy", "conservative", "none"}, value))
		case "order":
			w.policy.Order = scheduler.OrderPolicy(slices.Index([]string{"fair", "fifo", "index"}, value))
		case "holdafter":
			w.policy.HoldAfterMS = parseDurationMS(t, value)
		case "minrun":
			w.policy.MinRunMS = parseDurationMS(t, value)
		case "nopreempt":
			w.policy.NoPreempt = true
		default:
			t.Fatalf("the policy command has the unknown option %q", word)
		}
	}
}

func (w *simulatedCluster) addQueue(t *testing.T, words []string) {
	q := scheduler.Queue{Name: words[0], Weight: 1}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "parent":
			q.Parent = value
		case "weight":
			q.Weight = float64(mustParseInt(t, value))
		case "gpu":
			l := scheduler.QuotaLimit{Resource: "gpu", Borrow: -1, Lend: -1}
			for i, part := range strings.Split(value, ",") {
				n := mustParseInt(t, part)
				if n > 0 {
					n *= 1000
				}
				*[]*int64{&l.Nominal, &l.Borrow, &l.Lend}[i] = n
			}
			q.Limits = append(q.Limits, l)
		case "running":
			q.MaxRunning = int32(mustParseInt(t, value))
		case "userrunning":
			q.MaxUserRunning = int32(mustParseInt(t, value))
		case "usergpus":
			q.MaxUserShare = mustParseInt(t, value) * 1000
		default:
			t.Fatalf("the queue command has the unknown option %q", word)
		}
	}
	w.queues = append(w.queues, q)
}

func (w *simulatedCluster) addReservation(t *testing.T, words []string) {
	r := scheduler.Reservation{Name: words[0]}
	for _, word := range words[1:] {
		key, value, _ := strings.Cut(word, "=")
		switch key {
		case "from":
			r.StartMS = parseDurationMS(t, value)
		case "to":
			r.EndMS = parseDurationMS(t, value)
		case "nodes":
			r.NodeIDs = strings.Split(value, ",")
		case "count":
			r.Nodes = int32(mustParseInt(t, value))
		case "gpus":
			r.GPUs = int32(mustParseInt(t, value))
		case "queue":
			r.Queue = value
		case "maintenance":
			r.Maintenance = true
		default:
			t.Fatalf("the reserve command has the unknown option %q", word)
		}
	}
	w.reservations = append(w.reservations, r)
}

// parseJobOption parses one option of the job command that concerns time, queues or preemption.
func (w *simulatedCluster) parseJobOption(t *testing.T, job *scheduler.Job, key, value string) bool {
	t.Helper()
	switch key {
	case "q90":
		job.Q90, job.Q50 = parseDurationMS(t, value), parseDurationMS(t, value)
	case "limit":
		job.LimitMS = parseDurationMS(t, value)
	case "queue":
		job.Queue = value
	case "user":
		job.User = value
	case "group":
		name, highest, _ := strings.Cut(value, ":")
		job.Group, job.GroupMax = name, int32(mustParseInt(t, highest))
	case "index":
		job.Index = float64(mustParseInt(t, value))
	case "nopreempt":
		job.NoPreempt = true
	case "reservation":
		job.Reservation = value
	case "service":
		job.AntiAffinity = true
	default:
		return false
	}
	return true
}

// addTimeline adds the timeline's clock, queues, reservations and running attempts to a snapshot.
func (w *simulatedCluster) addTimeline(s scheduler.Snapshot) scheduler.Snapshot {
	s.NowMS, s.Queues, s.Reservations, s.Sizes = w.nowMS, w.queues, w.reservations, w.sizes
	s.History = w.history
	var ids []string
	for id := range w.running {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	for _, id := range ids {
		run := w.running[id]
		r := scheduler.RunningAttempt{JobID: id, Name: strings.TrimRight(id, "-0123456789"), Queue: run.job.Queue, User: run.job.User, Group: run.job.Group, Priority: run.job.Priority,
			Epoch: 1, Submit: run.job.Submit, Slots: w.placementSlots(run.job, run.placement), StartedMS: run.atMS, CheckpointMS: run.saved,
			Index: run.job.Index, Counts: run.placement.Counts, NoPreempt: run.job.NoPreempt, Ending: run.ending, Reservation: run.job.Reservation, Claim: run.claim, Unbounded: run.job.AntiAffinity}
		for k := range r.Slots {
			slot := &r.Slots[k]
			at := slices.IndexFunc(s.Nodes, func(n scheduler.Node) bool { return n.ID == slot.NodeID })
			slot.Blocked.Share = int32(1000 * devicesWithoutCPU(&s.Nodes[at], len(slot.Devices), slot.CPU))
		}
		if run.job.Q90 > 0 {
			r.EndQ90, r.EndQ50 = run.atMS+run.job.Q90, run.atMS+run.job.Q90
		}
		r.Job = &run.job
		for i, role := range run.job.Roles {
			if role.Min > 0 && run.placement.Counts != nil {
				r.Elastic = append(r.Elastic, scheduler.ElasticRole{Role: i, Min: role.Min, Max: role.Count, Count: run.placement.Counts[i]})
			}
		}
		s.Running = append(s.Running, r)
	}
	return s
}

// placementSlots returns the resources that each task of a placement uses.
func (w *simulatedCluster) placementSlots(job scheduler.Job, p scheduler.Placement) []scheduler.Slot {
	var slots []scheduler.Slot
	requests := w.allocatedByRank(job, p)
	for rank, task := range p.Tasks {
		slots = append(slots, scheduler.Slot{NodeID: task.NodeID, CPU: requests[rank].CPU, Memory: requests[rank].Memory, Disk: requests[rank].Disk,
			Ports: int32(len(task.Ports)), Devices: task.Devices})
	}
	return slots
}

func (w *simulatedCluster) formatPlacementReason(p scheduler.Placement) string {
	if !w.reasons {
		return ""
	}
	return " (" + p.Reason + ")"
}

// applyEvictions applies a plan's evictions and its claims, which set capacity aside for pending
// jobs. It returns both as text.
func (w *simulatedCluster) applyEvictions(plan *scheduler.Plan) (output string) {
	out := ""
	kinds := []string{"", "priority", "reclaim", "resize", "drain", "fair", "forecast"}
	for _, e := range plan.Evictions {
		out += fmt.Sprintf("%s is stopped (%s): %s\n", e.JobID, kinds[e.Kind], e.Reason)
		run := w.running[e.JobID]
		run.ending, run.again, run.stopAt = true, true, w.nowMS+stopMS
		w.running[e.JobID] = run
	}
	for _, c := range plan.Claims {
		out += fmt.Sprintf("kept for %s: %s\n", c.JobID, formatClaim(c.Claim))
		if i := slices.IndexFunc(w.pending, func(j scheduler.Job) bool { return j.ID == c.JobID }); i >= 0 {
			w.pending[i].Claim = c.Claim
			continue
		}
		run := w.running[c.JobID]
		run.claim = c.Claim
		w.running[c.JobID] = run
	}
	return out
}

func formatClaim(c *scheduler.Claim) string {
	if c == nil {
		return "nothing"
	}
	var words []string
	for _, s := range c.Slots {
		word := s.NodeID
		var devices []string
		for _, g := range s.Devices {
			devices = append(devices, g.DeviceID)
		}
		if len(devices) > 0 {
			word += "[" + strings.Join(devices, " ") + "]"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func (w *simulatedCluster) finishStoppingJob(t *testing.T, id string) {
	run, ok := w.running[id]
	if !ok || !run.ending {
		t.Fatalf("the scenario marks job %s as stopped, but the job was not evicted", id)
	}
	w.finishJob(t, id)
	if run.again {
		run.job.Claim = run.claim
		w.pending = append(w.pending, run.job)
	}
}

func (w *simulatedCluster) loseNode(t *testing.T, node string) {
	w.setNodeOptions(t, node, []string{"status=lost"})
	for id, run := range w.running {
		slots := w.placementSlots(run.job, run.placement)
		left := slices.DeleteFunc(slices.Clone(slots), func(s scheduler.Slot) bool { return s.NodeID == node })
		if len(left) == len(slots) {
			continue
		}
		run.ending, run.again = true, true
		run.claim = &scheduler.Claim{Kind: scheduler.ClaimRepair, UntilMS: w.nowMS + 120_000, Slots: left, Counts: run.placement.Counts}
		w.running[id] = run
	}
}
