package nodestatus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
	"llmos/transport/gossip"
	"llmos/transport/swarm"
)

// This file measures the inbound bandwidth from other nodes. It observes content transfers and
// periodically probes nodes without a recent transfer. The servers use the rates to choose sources.

const (
	maxTrackedLinks        = 64               // only the most recently measured links are kept
	linkEWMAWeight         = 0.3              // weight of the latest transfer sample in the moving average
	transferPollInterval   = 2 * time.Second  // time between samples of active fetches
	linkProbeInterval      = 10 * time.Minute // mean time between probes; each probe measures one peer
	fastLinkProbeInterval  = 2 * time.Second  // probe interval for tests
	linkProbeDuration      = 200 * time.Millisecond
	maxLinkProbeBytes      = 32 << 20
	linkProbeChunkBytes    = 256 << 10
	linkProbeTimeout       = 10 * time.Second
	transferSampleTTL      = time.Hour // a peer is not probed for this long after a measured transfer
	minTransferSampleBytes = 4 << 20   // smaller transfers give no meaningful rate
)

// LinkRates stores the measured inbound bandwidth from other nodes. It is safe for concurrent use.
type LinkRates struct {
	now func() time.Time

	mu     sync.Mutex
	byNode map[string]*pb.LinkSample // samples are immutable and replaced on update
}

// NewLinkRates returns an empty LinkRates that reads the time from now.
func NewLinkRates(now func() time.Time) *LinkRates {
	return &LinkRates{now: now, byNode: map[string]*pb.LinkSample{}}
}

// recordRate records a measurement in bytes per second. Consecutive transfer samples are averaged.
// A transfer sample replaces a probe result, because it better predicts future transfers.
func (l *LinkRates) recordRate(nodeID string, rate float64, probed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if prev := l.byNode[nodeID]; prev != nil && !probed && !prev.Probed {
		rate = linkEWMAWeight*rate + (1-linkEWMAWeight)*float64(prev.BytesPerS)
	}
	l.byNode[nodeID] = &pb.LinkSample{NodeId: nodeID, BytesPerS: int64(rate), TimeMs: l.now().UnixMilli(), Probed: probed}
	for len(l.byNode) > maxTrackedLinks {
		oldest := ""
		// unordered: any of several equally old samples may be evicted.
		for id, s := range l.byNode {
			if oldest == "" || s.TimeMs < l.byNode[oldest].TimeMs {
				oldest = id
			}
		}
		delete(l.byNode, oldest)
	}
}

// List returns the latest sample of each link, sorted by node ID.
func (l *LinkRates) List() []*pb.LinkSample {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.SortedFunc(maps.Values(l.byNode), func(a, b *pb.LinkSample) int { return strings.Compare(a.NodeId, b.NodeId) })
}

// observeTransfers records the rates of transfers with a single source. The rate of a transfer with
// several sources cannot be attributed to one link.
func (l *LinkRates) observeTransfers(fetches []swarm.Progress) {
	for _, f := range fetches {
		if len(f.Sources) == 1 && !f.Background && f.Moved >= minTransferSampleBytes && f.Rate > 0 {
			l.recordRate(f.Sources[0], f.Rate*float64(f.Wire)/float64(f.Moved), false)
		}
	}
}

// nextPeerToProbe returns the peer whose sample is missing or oldest. It skips peers with a recent
// transfer sample.
func (l *LinkRates) nextPeerToProbe(peers []gossip.Member) (next gossip.Member, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fresh := l.now().Add(-transferSampleTTL).UnixMilli()
	oldest := int64(0)
	// Random order, so that all nodes do not probe a new node at once.
	for _, i := range rand.Perm(len(peers)) {
		s := l.byNode[peers[i].ID]
		if s != nil && !s.Probed && s.TimeMs > fresh {
			continue
		}
		if at := s.GetTimeMs(); !ok || at < oldest {
			next, oldest, ok = peers[i], at, true
		}
	}
	return next, ok
}

// LinkMonitor measures link bandwidth and records it in Rates.
type LinkMonitor struct {
	Rates   *LinkRates
	NodeID  string                  // ID of this node
	Creds   *transport.Credentials  // authenticates this node to other nodes
	Fetches func() []swarm.Progress // returns the active fetches from other nodes
	Members func() []gossip.Member  // returns the gossip members
	Fast    bool                    // use fastLinkProbeInterval, for tests
	Log     *slog.Logger
}

// Run samples transfers and periodically probes a peer until ctx is canceled.
func (m LinkMonitor) Run(ctx context.Context) {
	interval := linkProbeInterval
	if m.Fast {
		interval = fastLinkProbeInterval
	}
	pollTicker, probe := time.NewTicker(transferPollInterval), time.NewTimer(interval/10+rand.N(interval/10))
	defer pollTicker.Stop()
	defer probe.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-pollTicker.C:
			m.Rates.observeTransfers(m.Fetches())
		case <-probe.C:
			if len(m.Fetches()) > 0 { // the probe would slow the transfer, and measure only a share of the link
				probe.Reset(transferPollInterval)
				continue
			}
			if to, ok := m.Rates.nextPeerToProbe(m.otherAgents()); ok {
				rate, err := m.measureBandwidth(ctx, to)
				if err != nil {
					m.Log.Debug("failed to measure the bandwidth to a node", "node", to.ID, "error", err)
				} else {
					m.Rates.recordRate(to.ID, rate, true)
				}
			}
			probe.Reset(interval/2 + rand.N(interval))
		}
	}
}

func (m LinkMonitor) otherAgents() (out []gossip.Member) {
	for _, member := range m.Members() {
		if member.Meta.Role == pb.MemberRole_MEMBER_ROLE_AGENT && member.ID != m.NodeID {
			out = append(out, member)
		}
	}
	return out
}

// measureBandwidth returns the rate from another agent in bytes per second, excluding connection
// setup.
func (m LinkMonitor) measureBandwidth(ctx context.Context, from gossip.Member) (rate float64, err error) {
	ctx, cancel := context.WithTimeout(ctx, linkProbeTimeout)
	defer cancel()
	// A relayed probe would load a server and measure the wrong link.
	direct := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		return transport.DialMemberDirect(ctx, addr, transport.ProtoGRPC, m.Creds, pb.MemberRole_MEMBER_ROLE_AGENT, from.ID)
	})
	conn, err := transport.NewGRPCMemberClient(from.Meta.Addr, m.Creds, pb.MemberRole_MEMBER_ROLE_AGENT, from.ID, direct)
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	stream, err := pb.NewAgentServiceClient(conn).Probe(ctx, &pb.ProbeRequest{})
	if err != nil {
		return 0, err
	}
	var start, ended time.Time
	bytes := 0
	for {
		piece, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return 0, err
		}
		if ended = time.Now(); start.IsZero() {
			start = ended // exclude the first message, whose latency includes connection setup
			continue
		}
		bytes += len(piece.GetData())
	}
	if bytes == 0 || !ended.After(start) {
		return 0, fmt.Errorf("the bandwidth probe received too little data to measure (%d bytes)", bytes)
	}
	return float64(bytes) / ended.Sub(start).Seconds(), nil
}

// LinkProbeService serves bandwidth probes from other nodes.
type LinkProbeService struct {
	nodeName string
	busy     atomic.Bool
}

// NewLinkProbeService returns the LinkProbeService for the named node.
func NewLinkProbeService(nodeName string) *LinkProbeService {
	return &LinkProbeService{nodeName: nodeName}
}

// Probe streams data to another agent at full speed, for up to linkProbeDuration or
// maxLinkProbeBytes.
func (s *LinkProbeService) Probe(_ *pb.ProbeRequest, stream grpc.ServerStreamingServer[pb.ProbeData]) error {
	if id, ok := transport.PeerIdentity(stream.Context()); !ok || id.Role != pb.MemberRole_MEMBER_ROLE_AGENT {
		return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "only an agent can measure the bandwidth to another agent").Hint("to show the measurements, run: llmos links")
	}
	if !s.busy.CompareAndSwap(false, true) {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "another node is already measuring its bandwidth to node %s", s.nodeName)
	}
	defer s.busy.Store(false)
	piece := &pb.ProbeData{Data: make([]byte, linkProbeChunkBytes)}
	for sent, start := 0, time.Now(); sent < maxLinkProbeBytes && time.Since(start) < linkProbeDuration; sent += linkProbeChunkBytes {
		if err := stream.Send(piece); err != nil {
			return err
		}
	}
	return nil
}
