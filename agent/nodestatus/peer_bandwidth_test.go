package nodestatus

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"llmos/transport/gossip"
)

func TestSlowNetworkLinkIsConfirmedAgainstSecondPeer(t *testing.T) {
	for _, c := range []struct {
		rates []float64 // each peer's current rate, previously 1e9; 0 means unreachable
		want  string
	}{
		{nil, "0 of 0, no other node is known to test the network against"},
		{[]float64{2e7}, "2e+07 of 1e+08, <nil>"},
		{[]float64{1e6, 0, 5e8}, "5e+08 of 1e+08, <nil>"},
		{[]float64{1e6, 1e6}, "1e+06 of 1e+08, <nil>"},
		{[]float64{1e6, 0}, "0 of 0, the link from node n0 is slow, but no second node is available to determine which node is the cause"},
		{[]float64{0}, "0 of 0, cannot measure the bandwidth from node n0: refused"},
	} {
		l, now := NewLinkRates(time.Now), map[string]float64{}
		var others []gossip.Member
		for i, rate := range c.rates {
			id := fmt.Sprint("n", i)
			l.recordRate(id, 1e9, true)
			others, now[id] = append(others, gossip.Member{ID: id, Meta: gossip.Meta{Name: id}}), rate
		}
		_, rate, expected, err := l.comparePeerBandwidth(others, 10, func(m gossip.Member) (float64, error) {
			if now[m.ID] == 0 {
				return 0, errors.New("refused")
			}
			return now[m.ID], nil
		})
		if got := fmt.Sprintf("%v of %v, %v", rate, expected, err); got != c.want {
			t.Errorf("the bandwidth check with the peer rates %v returned %q, want %q", c.rates, got, c.want)
		}
	}
}
