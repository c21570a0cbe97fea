package scheduler

import (
	"fmt"
	"math/rand"
	"reflect"
	"testing"

	"pgregory.net/rapid"

	"llmos/server/scheduler/fairshare"
)

// TestCachedResourceUsageMatchesFullRecount adds, removes, changes and reorders running attempts at
// random. The cached sums must equal a full recount, and must lead to the same quota decisions.
func TestCachedResourceUsageMatchesFullRecount(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		random := rand.New(rand.NewSource(rapid.Int64().Draw(t, "seed")))
		var u usageCache
		var running []RunningAttempt
		for range 6 {
			running = mutateAttempts(random, running)
			u.update(running)
			queues := []fairshare.Queue{{Name: "q0", Weight: 1, MaxRunning: 4, MaxUserShare: 3000, Limits: []fairshare.QuotaLimit{{Resource: "gpu", Nominal: 4000, Borrow: 2000, Lend: 1000}}},
				{Name: "q1", Weight: 1, Limits: []fairshare.QuotaLimit{{Resource: "gpu:A", Nominal: 2000, Borrow: -1, Lend: -1}}}}
			perTask, sums := fairshare.NewQueueTree(queues, nil, fairshare.Demand{Share: 16_000}), fairshare.NewQueueTree(queues, nil, fairshare.Demand{Share: 16_000})
			for i := range running {
				perTask.AddAttempt(perTask.LeafIndex(running[i].Queue), running[i].User, running[i].Demand())
			}
			u.chargeToTree(sums)
			for range 20 {
				queue, user, d := fmt.Sprint("q", random.Intn(3)), fmt.Sprint("u", random.Intn(3)), fairshare.Demand{Share: 500 * random.Int63n(12)}
				a, b := perTask.CheckQuota(perTask.LeafIndex(queue), user, d, false), sums.CheckQuota(sums.LeafIndex(queue), user, d, false)
				if !reflect.DeepEqual(a, b) {
					t.Fatalf("CheckQuota() with cached usage = %+v\nwant the result of a full recount: %+v", b, a)
				}
			}
		}
	})
}

// mutateAttempts returns a randomly modified copy of the running attempts.
func mutateAttempts(random *rand.Rand, running []RunningAttempt) []RunningAttempt {
	next := append([]RunningAttempt(nil), running...)
	for range random.Intn(4) {
		if len(next) > 0 {
			at := random.Intn(len(next))
			next = append(next[:at:at], next[at+1:]...)
		}
	}
	for range random.Intn(5) {
		run := RunningAttempt{JobID: fmt.Sprint("j", random.Intn(50)), Epoch: uint64(random.Intn(2)), Queue: fmt.Sprint("q", random.Intn(3)), User: fmt.Sprint("u", random.Intn(3))}
		for range random.Intn(3) {
			run.Slots = append(run.Slots, Slot{CPU: 1000, Devices: []DeviceGrant{{Share: 1000, Model: []string{"", "A", "B"}[random.Intn(3)]}}})
		}
		next = append(next, run)
	}
	if random.Intn(4) == 0 {
		random.Shuffle(len(next), func(i, j int) { next[i], next[j] = next[j], next[i] })
	}
	if len(next) > 0 && random.Intn(3) == 0 {
		next[0].User = "u0"
	}
	return next
}
