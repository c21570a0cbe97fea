package scheduler_test

import (
	"cmp"
	"math/bits"
	"path"
	"slices"
	"strings"

	"llmos/server/scheduler"
)

// reclaimOracle decides by brute force whether the one pending job of a snapshot can reclaim its
// quota. It follows the rules in the manual, and shares no code with the scheduler.
type reclaimOracle struct {
	scheduler.Snapshot
	job  scheduler.Job
	task scheduler.TaskRequest
	// used and owned are by queue, and include the queue's descendants.
	used, owned map[string]quotaUse
	minimum     map[*scheduler.RunningAttempt]*jobPart
}

// quotaUse holds an amount of each of oracleResources.
type quotaUse [5]int64

var oracleResources = []string{"gpu", "cpu", "memory", "gpu:A100-80GB", "gpu:H100-80GB"}

const (
	useGPU = iota
	useCPU
	useMemory
)

func (u quotaUse) plus(other quotaUse, times int64) quotaUse {
	for r := range u {
		u[r] += times * other[r]
	}
	return u
}

func useOfTask(cpu, memory int64, gpus int, model string) quotaUse {
	u := quotaUse{1000 * int64(gpus), cpu, memory}
	u[slices.Index(oracleResources, "gpu:"+model)] = u[useGPU]
	return u
}

// victimSet holds, for each running attempt, a bit for each rank that the attempt loses.
type victimSet []uint

func allRanks(run *scheduler.RunningAttempt) uint { return 1<<len(run.Slots) - 1 }

func (o *reclaimOracle) nodeIndex(id string) int {
	return slices.IndexFunc(o.Nodes, func(n scheduler.Node) bool { return n.ID == id })
}

func (o *reclaimOracle) useOfRanks(run *scheduler.RunningAttempt, ranks uint) (u quotaUse) {
	for rank, s := range run.Slots {
		if ranks>>rank&1 == 1 {
			u = u.plus(useOfTask(s.CPU, s.Memory, len(s.Devices), o.Nodes[o.nodeIndex(s.NodeID)].Devices[0].Model), 1)
		}
	}
	return u
}

// queuesOnlyAbove returns the queue and its ancestors that do not contain other, deepest first.
func queuesOnlyAbove(queue, other string) (names []string) {
	for ; queue != "." && !isInQueue(other, queue); queue = path.Dir(queue) {
		names = append(names, queue)
	}
	return names
}

func isInQueue(leaf, queue string) bool {
	rest, found := strings.CutPrefix(leaf, queue)
	return found && (rest == "" || rest[0] == '/')
}

func (o *reclaimOracle) limit(queue string, resource int) *scheduler.QuotaLimit {
	for _, q := range o.Queues {
		for i, l := range q.Limits {
			if q.Name == queue && l.Resource == oracleResources[resource] {
				return &q.Limits[i]
			}
		}
	}
	return nil
}

func (o *reclaimOracle) hasQuotaFor(queue string, u quotaUse) bool {
	if u[useGPU] == 0 {
		return o.limit(queue, useCPU) != nil
	}
	for r := useMemory + 1; r < len(u); r++ {
		if u[r] > 0 && o.limit(queue, r) == nil && o.limit(queue, useGPU) == nil {
			return false
		}
	}
	return true
}

func (o *reclaimOracle) fitsQuota(queue string, used, more quotaUse) bool {
	for r := range more {
		if l := o.limit(queue, r); l != nil && more[r] > 0 && used[r]+more[r] > l.Nominal {
			return false
		}
	}
	return o.hasQuotaFor(queue, more)
}

// jobPart is a job at its minimum size, or one further task of an elastic job.
type jobPart struct {
	run     *scheduler.RunningAttempt
	use     quotaUse
	minimum *jobPart // set for a further task
	owners  []string
}

func (o *reclaimOracle) sortKey(p *jobPart, queue string) []int64 {
	flag := map[bool]int64{true: 1}
	ownedBelow := slices.ContainsFunc(p.owners, func(name string) bool { return isInQueue(name, queue) })
	key := []int64{flag[ownedBelow], flag[p.run.NoPreempt], int64(p.run.Priority), flag[p.minimum == nil]}
	for r, amount := range p.use {
		limited := slices.ContainsFunc(o.Queues, func(q scheduler.Queue) bool { return o.limit(q.Name, r) != nil })
		if p.minimum == nil && (r <= useMemory || limited) {
			key = append(key, amount)
		}
	}
	return key
}

func newReclaimOracle(s scheduler.Snapshot) *reclaimOracle {
	o := &reclaimOracle{Snapshot: s, job: s.Pending[0], task: s.Pending[0].Roles[0].Task, used: map[string]quotaUse{}, owned: map[string]quotaUse{}}
	o.minimum = map[*scheduler.RunningAttempt]*jobPart{}
	var parts []*jobPart
	for i := range s.Running {
		run := &s.Running[i]
		least := int(cmp.Or(run.Job.Roles[0].Min, run.Job.Roles[0].Count))
		parts = append(parts, &jobPart{run: run, use: o.useOfRanks(run, 1<<least-1)})
		o.minimum[run] = parts[len(parts)-1]
		for rank := least; rank < len(run.Slots); rank++ {
			parts = append(parts, &jobPart{run: run, use: o.useOfRanks(run, 1<<rank), minimum: o.minimum[run]})
		}
	}
	for _, q := range s.Queues { // children come first
		ranked := slices.DeleteFunc(slices.Clone(parts), func(p *jobPart) bool { return !isInQueue(p.run.Queue, q.Name) })
		slices.SortStableFunc(ranked, func(a, b *jobPart) int { return slices.Compare(o.sortKey(b, q.Name), o.sortKey(a, q.Name)) })
		for _, p := range ranked {
			o.used[q.Name] = o.used[q.Name].plus(p.use, 1)
			if (p.minimum == nil || slices.Contains(p.minimum.owners, q.Name)) && o.fitsQuota(q.Name, o.owned[q.Name], p.use) {
				o.owned[q.Name] = o.owned[q.Name].plus(p.use, 1)
				p.owners = append(p.owners, q.Name)
			}
		}
	}
	return o
}

func (o *reclaimOracle) useWithout(queue string, set victimSet) quotaUse {
	u := o.used[queue]
	for i, ranks := range set {
		if run := &o.Running[i]; ranks != 0 && isInQueue(run.Queue, queue) {
			u = u.plus(o.useOfRanks(run, ranks), -1)
		}
	}
	return u
}

// respectsVictims reports whether set respects the settings of each victim and the guarantee of
// each other queue.
func (o *reclaimOracle) respectsVictims(set victimSet) bool {
	for i, ranks := range set {
		run := &o.Running[i]
		if ranks == 0 {
			continue
		}
		if run.NoPreempt || o.NowMS-run.StartedMS < minute {
			return false
		}
		if ranks == allRanks(run) {
			if !o.keepsGuarantee(run, o.useOfRanks(run, ranks), set) {
				return false
			}
			continue
		}
		if len(run.Elastic) == 0 || len(run.Slots)-bits.OnesCount(ranks) < int(run.Elastic[0].Min) {
			return false
		}
		for rank := range run.Slots {
			if ranks>>rank&1 == 1 && !o.keepsGuarantee(run, o.useOfRanks(run, 1<<rank), set) {
				return false
			}
		}
	}
	return true
}

func (o *reclaimOracle) keepsGuarantee(run *scheduler.RunningAttempt, victim quotaUse, set victimSet) bool {
	queues := queuesOnlyAbove(run.Queue, o.job.Queue)
	if len(queues) == 0 || !o.hasQuotaFor(queues[len(queues)-1], victim) {
		return true
	}
	for _, queue := range queues {
		rest := o.useWithout(queue, set)
		if slices.Contains(o.minimum[run].owners, queue) && o.fitsQuota(queue, rest, victim) {
			return false
		}
		for r := range rest {
			l := o.limit(queue, r)
			if l != nil && rest[r] < o.owned[queue][r] && (r != useCPU || o.used[queue][r] > l.Nominal) {
				return false
			}
		}
	}
	return true
}

// reclaimingQueue returns the queue whose quota must cover the job to evict run, or "".
func (o *reclaimOracle) reclaimingQueue(run *scheduler.RunningAttempt) string {
	if queues := queuesOnlyAbove(o.job.Queue, run.Queue); len(queues) > 0 {
		return queues[len(queues)-1]
	}
	return ""
}

// outranks reports whether the job's priority is a reason for run to lose the given ranks.
func (o *reclaimOracle) outranks(run *scheduler.RunningAttempt, ranks uint) bool {
	return run.Priority < o.job.Priority || run.Priority == o.job.Priority && ranks != allRanks(run)
}

func (o *reclaimOracle) mayUseNode(n *scheduler.Node) bool {
	for _, r := range o.Reservations {
		if r.StartMS <= o.NowMS && slices.Contains(r.NodeIDs, n.ID) && !isInQueue(o.job.Queue, r.Queue) {
			return false
		}
	}
	return strings.HasPrefix(n.Devices[0].Model, o.task.Model) && (o.job.Where == nil || slices.Contains(o.job.Where.Match.Values, n.ID))
}

// roomOnNode returns the number of the job's tasks that fit on a node without the victims.
func (o *reclaimOracle) roomOnNode(n *scheduler.Node, set victimSet, byPriority bool) int {
	if !o.mayUseNode(n) {
		return 0
	}
	gpus, cpu, memory := int64(len(n.Devices)), n.CPU, n.Memory
	withinCPUShare := o.task.CPU*gpus <= n.CPU*int64(o.task.GPUs)
	withinMemoryShare := o.task.Memory*gpus <= n.Memory*int64(o.task.GPUs)
	for i := range o.Running {
		run := &o.Running[i]
		for rank, s := range run.Slots {
			switch {
			case s.NodeID != n.ID:
			case set[i]>>rank&1 == 0:
				gpus, cpu, memory = gpus-int64(len(s.Devices)), cpu-s.CPU, memory-s.Memory
			case len(s.Devices) > 0 || byPriority && o.outranks(run, set[i]):
			default:
				if !withinCPUShare && o.limit(o.reclaimingQueue(run), useCPU) == nil {
					cpu -= s.CPU
				}
				if !withinMemoryShare {
					memory -= s.Memory
				}
			}
		}
	}
	return int(min(gpus/int64(o.task.GPUs), cpu/o.task.CPU, memory/o.task.Memory))
}

// justifies reports whether a job with the given charge may start and evict set. If byPriority is
// false, only a quota counts as a reason.
func (o *reclaimOracle) justifies(charge quotaUse, set victimSet, byPriority bool) bool {
	covered := map[string]bool{}
	hasReason := byPriority
	for _, queue := range queuesOnlyAbove(o.job.Queue, "") {
		used := o.useWithout(queue, set)
		for r := range charge {
			if l := o.limit(queue, r); l != nil && l.Borrow >= 0 && charge[r] > 0 && used[r]+charge[r] > l.Nominal+l.Borrow {
				return false
			}
		}
		covered[queue] = o.fitsQuota(queue, used, charge)
		hasReason = hasReason || covered[queue]
	}
	for i, ranks := range set {
		run := &o.Running[i]
		if ranks != 0 && !covered[o.reclaimingQueue(run)] && (!byPriority || !o.outranks(run, ranks)) {
			return false
		}
	}
	return hasReason
}

// canStart reports whether some placement of the given number of tasks justifies evicting set.
func (o *reclaimOracle) canStart(tasks int, set victimSet, byPriority bool) bool {
	room := map[string]int{}
	for i := range o.Nodes {
		room[o.Nodes[i].Devices[0].Model] += o.roomOnNode(&o.Nodes[i], set, byPriority)
	}
	onA100 := useOfTask(o.task.CPU, o.task.Memory, int(o.task.GPUs), "A100-80GB")
	onH100 := useOfTask(o.task.CPU, o.task.Memory, int(o.task.GPUs), "H100-80GB")
	for n := max(0, tasks-room["H100-80GB"]); n <= min(tasks, room["A100-80GB"]); n++ {
		if o.justifies(quotaUse{}.plus(onA100, int64(n)).plus(onH100, int64(tasks-n)), set, byPriority) {
			return true
		}
	}
	return false
}

// findReclaim returns an allowed set of victims that lets the given number of tasks start within
// the job's quota.
func (o *reclaimOracle) findReclaim(tasks int) (victimSet, bool) {
	set := make(victimSet, len(o.Running))
	var try func(i int) bool
	try = func(i int) bool {
		if i == len(set) {
			return o.canStart(tasks, set, false)
		}
		for ranks := range allRanks(&o.Running[i]) + 1 {
			set[i] = ranks
			if (ranks == 0 || o.Running[i].Queue != o.job.Queue && o.respectsVictims(set)) && try(i+1) {
				return true
			}
		}
		set[i] = 0
		return false
	}
	return set, try(0)
}
