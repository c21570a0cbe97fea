package compat_test

import (
	"testing"

	"llmos/proto/compat"
)

func TestServerSupportsAgentsTwoVersionsBack(t *testing.T) {
	for _, c := range []struct {
		server, agent uint32
		serves        bool
	}{{2, 0, true}, {3, 1, true}, {4, 1, false}, {4, 0, false}, {4, 2, true}, {4, 9, true}} {
		if compat.SupportsAgent(c.server, c.agent) != c.serves {
			t.Errorf("SupportsAgent(%d, %d) = %t, want %t", c.server, c.agent, !c.serves, c.serves)
		}
	}
	if compat.NegotiateProtocol(0) != compat.FirstProtocolVersion || compat.NegotiateProtocol(compat.ProtocolVersion+1) != compat.ProtocolVersion {
		t.Error("NegotiateProtocol() is wrong for an unversioned or newer peer, want the lower of the two versions")
	}
}
