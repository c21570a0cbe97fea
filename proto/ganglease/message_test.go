package ganglease

import (
	"slices"
	"testing"
	"time"
)

// TestLeaseMessageWithWrongKeyOrCorruptionIsRejected covers only the message encoding. The tests in
// server/liveness cover the whole lease protocol together with the leader.

func TestLeaseMessageWithWrongKeyOrCorruptionIsRejected(t *testing.T) {
	word := Message{Kind: KindRequest, Bound: true, From: 4095, To: 1, Stamp: 400 * 24 * time.Hour}
	sealed := word.Encode([]byte("this"))
	if got, ok := DecodeMessage([]byte("this"), sealed); !ok || got != word {
		t.Errorf("opened %+v, %v", got, ok)
	}
	if _, ok := DecodeMessage([]byte("next"), sealed); ok {
		t.Error("the word of another attempt is heard")
	}
	for i := range sealed {
		changed := slices.Clone(sealed)
		changed[i] ^= 1
		for _, b := range [][]byte{changed, sealed[:i]} {
			if _, ok := DecodeMessage([]byte("this"), b); ok {
				t.Errorf("% x is heard", b)
			}
		}
	}
}

func TestReplayedLeaseRequestDoesNotRefreshLiveness(t *testing.T) {
	m, ask := NewMember(0, time.Second), Message{Kind: KindRequest, Bound: true, From: 1, Stamp: time.Hour}
	if _, ok := m.HandleMessage(ask, time.Second); !ok {
		t.Fatal("no answer")
	}
	_, ok := m.HandleMessage(ask, 10*time.Second)
	if _, r, _ := m.Tick(11 * time.Second); ok || !slices.Equal(r.Wards, []WardStatus{{Rank: 1, Silent: 10 * time.Second}}) {
		t.Errorf("answered: %v, reported %+v", ok, r)
	}
}
