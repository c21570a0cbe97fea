package balance

import (
	"slices"
	"testing"
	"time"
)

func TestReplicaGetsRequestsAgainAfterSlowWarmUp(t *testing.T) {
	type flight struct {
		id           string
		request      Request
		firstTokenAt time.Time
	}
	const requests = 8000
	g := newWarmBalancer(4, 1)
	var prefilling, decoding []flight
	total := map[string]int{}
	lateRequests := 0 // for r0, in the second half
	for i := range requests {
		now := startTime.Add(time.Duration(i) * 100 * time.Millisecond)
		prefilling = slices.DeleteFunc(prefilling, func(f flight) bool {
			if f.firstTokenAt.After(now) {
				return false
			}
			g.RecordFirstToken(f.id, f.request, f.firstTokenAt)
			decoding = append(decoding, f)
			return true
		})
		decoding = slices.DeleteFunc(decoding, func(f flight) bool {
			if now.Sub(f.firstTokenAt) < 5*time.Second {
				return false
			}
			g.RecordOutcome(f.id, f.request, Outcome{Elapsed: now.Sub(f.request.Now), Responded: true})
			return true
		})
		request := newRequest(now, randomPrompt(uint64(10+i), 4000))
		replica, _ := g.Pick(request)
		wait := 200 * time.Millisecond
		if replica.ID == "r0" && total["r0"] < 4 {
			wait = 15 * time.Second
		}
		total[replica.ID]++
		if replica.ID == "r0" && i >= requests/2 {
			lateRequests++
		}
		prefilling = append(prefilling, flight{replica.ID, request, now.Add(wait)})
	}
	if fairShare := requests / 2 / 4; lateRequests < fairShare*9/10 {
		t.Errorf("the replica has got %d requests in the second half, want about %d; all requests: %v", lateRequests, fairShare, total)
	}
}

func TestPickFindsOnlyEligibleReplicaOfLargeFleet(t *testing.T) {
	g := newWarmBalancer(200, 1)
	var excluded []string
	for _, m := range g.members[1:] {
		excluded = append(excluded, m.ID)
	}
	for i := range 200 {
		request := Request{Now: startTime.Add(time.Duration(i))}
		replica, found := g.Pick(request, excluded...)
		if !found {
			t.Fatalf("pick %d has found no replica, want %s", i, g.members[0].ID)
		}
		g.RecordOutcome(replica.ID, request, Outcome{Responded: true})
	}
}
