package gossip

import (
	"encoding/json"
	"strings"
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
	d := &memberlistDelegate{members: map[string]Member{}, cluster: "c-1"}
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

func TestMemberMetadataEncodingEnforcesSizeLimit(t *testing.T) {
	m := wireMeta{Cluster: "c-1", Role: 2, Name: strings.Repeat("x", 440), Addr: "10.0.0.1:7301"}
	b, err := encodeMeta(m)
	if err != nil || len(b) > MaxMetaBytes {
		t.Fatalf("encodeMeta() returned %d bytes and error %v, want at most %d bytes", len(b), err, MaxMetaBytes)
	}
	m.Name = strings.Repeat("x", 480)
	if _, err := encodeMeta(m); err == nil {
		t.Fatal("encodeMeta() with a 480-byte name succeeded, want an error")
	}
}
