package ganglease

import (
	"slices"
	"testing"
	"time"
)

// TestLeaseMessageWithWrongKeyOrCorruptionIsRejected covers only the message encoding. The tests in
// server/liveness cover the whole lease protocol together with the leader.

func TestLeaseMessageWithWrongKeyOrCorruptionIsRejected(t *testing.T) {
	message := Message{Kind: KindRequest, Bound: true, From: 4095, To: 1, Stamp: 400 * 24 * time.Hour}
	encoded := message.Encode([]byte("this"))
	if got, ok := DecodeMessage([]byte("this"), encoded); !ok || got != message {
		t.Errorf("DecodeMessage() = %+v, %v, want %+v, true", got, ok, message)
	}
	if _, ok := DecodeMessage([]byte("next"), encoded); ok {
		t.Error("DecodeMessage() with another attempt's key succeeded, want false")
	}
	for i := range encoded {
		changed := slices.Clone(encoded)
		changed[i] ^= 1
		for _, b := range [][]byte{changed, encoded[:i]} {
			if _, ok := DecodeMessage([]byte("this"), b); ok {
				t.Errorf("DecodeMessage(% x) accepted a corrupt message, want false", b)
			}
		}
	}
}

func TestReplayedLeaseRequestDoesNotRefreshLiveness(t *testing.T) {
	m, request := NewMember(0, time.Second), Message{Kind: KindRequest, Bound: true, From: 1, Stamp: time.Hour}
	if _, ok := m.HandleMessage(request, time.Second); !ok {
		t.Fatal("HandleMessage() did not respond to a lease request, want a response")
	}
	_, ok := m.HandleMessage(request, 10*time.Second)
	if _, r, _ := m.Tick(11 * time.Second); ok || !slices.Equal(r.Wards, []WardStatus{{Rank: 1, Silent: 10 * time.Second}}) {
		t.Errorf("after a replayed request, HandleMessage() responded = %v and Tick() reported %+v, want no response and rank 1 silent for 10s", ok, r)
	}
}
