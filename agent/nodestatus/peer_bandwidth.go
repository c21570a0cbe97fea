package nodestatus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"llmos/transport/gossip"
)

const (
	maxPeersTested = 3
	// maxExpectedBytesPerSecond caps the expected rate of a link. Above this rate, a probe measures
	// the CPUs at both ends rather than the network.
	maxExpectedBytesPerSecond = 100e6
)

// testPeerBandwidth probes another agent and returns its name, the measured rate and the previously
// known rate. If the link is more than slowdownFactor times slower than expected, it probes more
// peers. It returns a slow result only if at least two peers are slow and none is fast, which
// points to this node.
func (m LinkMonitor) testPeerBandwidth(ctx context.Context, slowdownFactor float64) (name string, rate, expected float64, err error) {
	return m.Rates.comparePeerBandwidth(m.otherAgents(), slowdownFactor, func(from gossip.Member) (float64, error) { return m.measureBandwidth(ctx, from) })
}

func (l *LinkRates) comparePeerBandwidth(others []gossip.Member, slowdownFactor float64, probe func(gossip.Member) (float64, error)) (name string, rate, expected float64, err error) {
	known := map[string]float64{}
	for _, s := range l.List() {
		known[s.NodeId] = min(float64(s.BytesPerS), maxExpectedBytesPerSecond)
	}
	// Prefer peers with a known rate. Shuffle so that hosts tested together do not all probe one
	// peer.
	rand.Shuffle(len(others), func(a, b int) { others[a], others[b] = others[b], others[a] })
	slices.SortStableFunc(others, func(a, b gossip.Member) int { return cmp.Compare(min(1, known[b.ID]), min(1, known[a.ID])) })
	err = errors.New("no other node is known to test the network against")
	slow := 0
	for _, other := range others[:min(len(others), maxPeersTested)] {
		now, failed := probe(other)
		if failed != nil { // the peer may be busy or behind a firewall
			err = fmt.Errorf("cannot measure the bandwidth from node %s: %w", other.Meta.Name, failed)
			continue
		}
		if name, rate, expected = other.Meta.Name, now, known[other.ID]; rate*slowdownFactor >= expected {
			return name, rate, expected, nil
		}
		slow++
	}
	if slow > 1 {
		return name, rate, expected, nil
	}
	if slow == 1 {
		err = fmt.Errorf("the link from node %s is slow, but no second node is available to determine which node is the cause", name)
	}
	return "", 0, 0, err
}
