package gossip

import (
	"encoding/json"
	"testing"

	"github.com/hashicorp/memberlist"
)

func newMemberlistNode(t *testing.T, id string, m wireMeta) *memberlist.Node {
	t.Helper()
	b, err := json.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return &memberlist.Node{Name: id, Meta: b}
}

func TestGossipAdmitsOnlyMembersOfOwnCluster(t *testing.T) {
	d := &memberlistDelegate{members: map[string]Member{}, id: "n-1", cluster: "c-1"}
	mine, other := newMemberlistNode(t, "n-2", wireMeta{Cluster: "c-1"}), newMemberlistNode(t, "n-3", wireMeta{Cluster: "c-2"})
	garbage := &memberlist.Node{Name: "n-4", Meta: []byte("{")}
	if err := d.NotifyMerge([]*memberlist.Node{mine, mine}); err != nil {
		t.Error(err)
	}
	for _, bad := range []*memberlist.Node{other, garbage, {Name: "n-5"}} {
		if d.NotifyAlive(bad) == nil {
			t.Errorf("NotifyAlive() accepted %s, want an error for a member of another cluster or with invalid metadata", bad.Name)
		}
		if d.NotifyMerge([]*memberlist.Node{mine, bad}) == nil {
			t.Errorf("NotifyMerge() with %s succeeded, want an error for a member of another cluster or with invalid metadata", bad.Name)
		}
	}
}

func TestGossipDistinguishesGracefulLeaveFromFailure(t *testing.T) {
	e := newEventQueue()
	defer e.close()
	d := &memberlistDelegate{members: map[string]Member{}, id: "n-1", cluster: "c-1", events: e}
	leaving := newMemberlistNode(t, "n-2", wireMeta{Cluster: "c-1", Leaving: true})
	d.NotifyJoin(newMemberlistNode(t, "n-1", wireMeta{Cluster: "c-1"})) // The local member causes no event.
	d.NotifyJoin(newMemberlistNode(t, "n-2", wireMeta{Cluster: "c-1"}))
	d.NotifyUpdate(leaving) // Setting only the Leaving flag causes no event.
	d.NotifyLeave(leaving)
	d.NotifyLeave(newMemberlistNode(t, "n-3", wireMeta{Cluster: "c-1"}))
	for _, want := range []Event{{Joined, Member{ID: "n-2"}}, {Left, Member{ID: "n-2"}}, {Failed, Member{ID: "n-3"}}} {
		got := <-e.out
		if got.Kind != want.Kind || got.Member.ID != want.Member.ID {
			t.Errorf("next event = %s %s, want %s %s", got.Member.ID, got.Kind, want.Member.ID, want.Kind)
		}
	}
}
