package serverconn

import (
	"log/slog"
	"sync"
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
)

func newAgentCredentials(t *testing.T, authority *keyring.CA, nodeID string) *transport.Credentials {
	t.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		t.Fatal(err)
	}
	id := transport.Identity{ClusterID: authority.ClusterID(), Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: nodeID}
	der, err := authority.IssueCertificate(csr, id, nil, time.Hour, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, key, authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	return creds
}

// TestProbeVerifiesTheNode probes an address that leads to another agent, as in two sites with one subnet.
func TestProbeVerifiesTheNode(t *testing.T) {
	authority, err := keyring.NewCA("c-000000000001", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	log := slog.New(slog.DiscardHandler)
	port, err := transport.Listen("127.0.0.1:0", newAgentCredentials(t, authority, "n-near"), log)
	if err != nil {
		t.Fatal(err)
	}
	port.Listener(transport.ProtoGRPC)
	var serving sync.WaitGroup
	serving.Go(func() { _ = port.Serve() })
	defer serving.Wait()
	defer port.Close()

	prober := NewNetworkProber(newAgentCredentials(t, authority, "n-1"), log)
	for i, nodeID := range []string{"n-near", "n-far"} {
		prober.Start(t.Context(), &pb.NetworkProbe{Id: uint64(i), NodeId: nodeID, Addr: port.Addr().String()})
		if got, want := <-prober.Results, nodeID == "n-near"; got.Id != uint64(i) || got.Reached != want {
			t.Errorf("the probe of %s returned %v, want the ID %d and reached = %v", nodeID, got, i, want)
		}
	}
}
