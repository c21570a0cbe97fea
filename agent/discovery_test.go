package agent

import (
	"context"
	"crypto/sha256"
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestAgentNamesNoServerToCallerWithoutProof(t *testing.T) {
	d := newServerDiscovery(Config{Log: discardLogger}, &dataDir{}, &sessionManager{addrBook: &serverAddrBook{}}, nil)
	for _, c := range []struct {
		req  *pb.FindServersRequest
		want string
	}{
		{&pb.FindServersRequest{}, "the join token is unknown, expired or revoked"},
		{&pb.FindServersRequest{TokenId: strings.Repeat("t", 1000), Proof: make([]byte, sha256.Size)}, "the join token is unknown, expired or revoked"},
		{&pb.FindServersRequest{TokenId: "t-1", Proof: make([]byte, sha256.Size)}, "the agent cannot reach a server"},
	} {
		if resp, err := d.FindServers(context.Background(), c.req); resp != nil || fault.From(err).Error() != c.want {
			t.Errorf("FindServers() = %v, %v; want the error %q", resp, err, c.want)
		}
	}
}

func TestSavedPeersPreferLiveAgents(t *testing.T) {
	for _, c := range []struct{ saved, alive, want string }{
		{"a b", "", "a b"},
		{"a b", "b c", "a b c"},
		{"a b c d e f g h", "a b c d e f g h i j", "a b c d e f g h"},
		{"a b c d e f g h", "b c d e f g h i", "b c d e f g h i"},
	} {
		if got := choosePeers(strings.Fields(c.saved), strings.Fields(c.alive)); !slices.Equal(got, strings.Fields(c.want)) {
			t.Errorf("choosePeers(%q, %q) = %v, want %s", c.saved, c.alive, got, c.want)
		}
	}
}
