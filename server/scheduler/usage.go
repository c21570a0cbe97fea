package scheduler

import "llmos/server/scheduler/fairshare"

// usageCache sums the allocations of live attempts by queue and user. A PassCache keeps the sums
// between passes, so an unchanged attempt costs only one comparison.
type usageCache struct {
	attempts  []trackedAttempt // in the order of the last pass
	spare     []trackedAttempt
	users     []userUsage
	userIndex map[[2]string]int32 // index in users, by queue and user
	leaves    []int               // leaf index in this pass's queue tree, by index in users
}

// trackedAttempt is an attempt that is included in the sums.
type trackedAttempt struct {
	job    string
	epoch  uint64
	slots  *Slot // first slot; slots are immutable, so an equal pointer implies equal slots
	count  int   // number of slots
	user   int32
	demand fairshare.Demand
}

// userUsage is the total allocation of one user in one queue.
type userUsage struct {
	queue, user string
	attempts    int32
	demand      fairshare.Demand
}

// maxReorderLookahead limits how far ahead update searches for an attempt in the previous pass's
// list. An attempt that is not found is treated as new.
const maxReorderLookahead = 64

// maxTrackedUsers limits the cached queue and user pairs. The cache is rebuilt when the limit is
// exceeded.
const maxTrackedUsers = 100_000

// update adjusts the sums to match running.
func (u *usageCache) update(running []RunningAttempt) {
	if u.userIndex == nil || len(u.users) > maxTrackedUsers {
		*u = usageCache{userIndex: map[[2]string]int32{}}
	}
	next, old := u.spare[:0], u.attempts
	for i := range running {
		run := &running[i]
		found := -1
		for k := 0; k < len(old) && k < maxReorderLookahead && found < 0; k++ {
			if u.isSameAttempt(&old[k], run) {
				found = k
			}
		}
		if found < 0 {
			next = append(next, u.trackAttempt(run))
			continue
		}
		u.untrackAttempts(old[:found])
		next = append(next, old[found])
		old = old[found+1:]
	}
	u.untrackAttempts(old)
	u.attempts, u.spare = next, u.attempts
}

func (u *usageCache) isSameAttempt(b *trackedAttempt, run *RunningAttempt) bool {
	return b.epoch == run.Epoch && b.count == len(run.Slots) && (b.count == 0 || b.slots == &run.Slots[0]) && b.job == run.JobID &&
		u.users[b.user].user == run.User && u.users[b.user].queue == run.Queue
}

func (u *usageCache) trackAttempt(run *RunningAttempt) trackedAttempt {
	key := [2]string{run.Queue, run.User}
	at, known := u.userIndex[key]
	if !known {
		at = int32(len(u.users))
		u.userIndex[key] = at
		u.users = append(u.users, userUsage{queue: run.Queue, user: run.User})
	}
	b := trackedAttempt{job: run.JobID, epoch: run.Epoch, count: len(run.Slots), user: at, demand: run.Demand()}
	if b.count > 0 {
		b.slots = &run.Slots[0]
	}
	u.users[at].addDemand(&b.demand, 1)
	return b
}

func (u *usageCache) untrackAttempts(removed []trackedAttempt) {
	for i := range removed {
		u.users[removed[i].user].addDemand(&removed[i].demand, -1)
	}
}

func (u *userUsage) addDemand(d *fairshare.Demand, sign int64) {
	u.attempts += int32(sign)
	u.demand.CPU += sign * d.CPU
	u.demand.Memory += sign * d.Memory
	u.demand.Share += sign * d.Share
	for _, m := range d.Models {
		u.demand.Models = addModelShare(u.demand.Models, m.Model, sign*m.Share)
	}
}

// chargeToTree charges the sums to the queues in tree.
func (u *usageCache) chargeToTree(tree *fairshare.QueueTree) {
	u.leaves = u.leaves[:0]
	for i := range u.users {
		leaf, h := -1, &u.users[i]
		if h.attempts > 0 {
			leaf = tree.LeafIndex(h.queue)
			tree.AddAttempts(leaf, h.user, h.demand, h.attempts)
		}
		u.leaves = append(u.leaves, leaf)
	}
}

// attemptLeaf returns the leaf queue of an attempt, given the attempt's index in Snapshot.Running.
func (u *usageCache) attemptLeaf(attempt int) int { return u.leaves[u.attempts[attempt].user] }
