package serverconn

import (
	"context"
	"log/slog"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	networkProbeTimeout = 3 * time.Second // a router may drop the packets silently
	maxNetworkProbes    = 256             // concurrent probes; the leader requests fewer
)

// NetworkProber runs the probes of one session, with which the leader finds the outbound-only nodes
// that reach each other.
type NetworkProber struct {
	// Results delivers the outcome of each probe.
	Results chan *pb.NetworkProbeResult

	creds *transport.Credentials
	log   *slog.Logger
	slots chan struct{}
}

// NewNetworkProber returns a NetworkProber that connects with creds.
func NewNetworkProber(creds *transport.Credentials, log *slog.Logger) *NetworkProber {
	return &NetworkProber{Results: make(chan *pb.NetworkProbeResult), creds: creds, log: log, slots: make(chan struct{}, maxNetworkProbes)}
}

// Start runs a probe in the background until ctx is canceled. It drops the probe if too many are running.
func (p *NetworkProber) Start(ctx context.Context, probe *pb.NetworkProbe) {
	select {
	case p.slots <- struct{}{}:
	default:
		return
	}
	go func() {
		defer func() { <-p.slots }()
		result := &pb.NetworkProbeResult{Id: probe.GetId(), Reached: p.reaches(ctx, probe)}
		select {
		case p.Results <- result:
		case <-ctx.Done():
		}
	}()
}

// reaches verifies the node's identity, because another site can use the same private address.
func (p *NetworkProber) reaches(ctx context.Context, probe *pb.NetworkProbe) bool {
	ctx, cancel := context.WithTimeout(ctx, networkProbeTimeout)
	defer cancel()
	const role = pb.MemberRole_MEMBER_ROLE_AGENT
	conn, err := transport.DialMemberDirect(ctx, probe.GetAddr(), transport.ProtoGRPC, p.creds, role, probe.GetNodeId())
	if err != nil {
		p.log.Debug("cannot connect to another outbound-only node", "node", probe.GetNodeId(), "error", err)
		return false
	}
	_ = conn.Close()
	return true
}
