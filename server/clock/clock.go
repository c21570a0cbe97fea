package clock

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
)

const (
	peerPollInterval = 10 * time.Second // how often the leader reads the other servers' clocks
	peerPollTimeout  = time.Second      // for one round of polling
)

// Clock computes the cluster time from this host's clocks and the times that other members report.
// It is safe for concurrent use.
type Clock struct {
	start     time.Time
	mu        sync.Mutex
	estimator timeEstimator
}

// New returns a Clock with no readings from other members.
func New() *Clock { return &Clock{start: time.Now()} }

func (c *Clock) readLocalClocks() clockReading {
	now := time.Now()
	return clockReading{wall: time.Duration(now.UnixNano()), mono: now.Sub(c.start)}
}

// Now returns the cluster time. The result is meaningful only on the leader.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Unix(0, int64(c.estimator.clusterTime(c.readLocalClocks())))
}

// RecordPeerTime records a member's current wall clock time in Unix milliseconds. A value of 0
// means not reported and is ignored.
func (c *Clock) RecordPeerTime(member string, ms int64) {
	if ms <= 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.estimator.recordReading(member, clockReading{wall: time.Duration(ms) * time.Millisecond, mono: c.readLocalClocks().mono})
}

// LocalSkew returns how far this host's wall clock is ahead of the clocks of most other members. It
// returns 0 if the clocks agree within MaxSkew.
func (c *Clock) LocalSkew() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.estimator.localSkew(c.readLocalClocks())
}

// JumpedSince returns the total milliseconds that cluster time has skipped since sinceMS because
// most clocks were set forward. Callers extend time limits by this amount.
func (c *Clock) JumpedSince(sinceMS int64) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.estimator.jumpedSince(time.Duration(sinceMS) * time.Millisecond).Milliseconds()
}

// PeerServers lists and dials the other servers of the cluster.
type PeerServers struct {
	IDs  func() []string
	Dial func(id string) (*grpc.ClientConn, error)
}

// FetchStatus returns the local status of the server with the given ID.
func (s PeerServers) FetchStatus(ctx context.Context, id string) (*pb.ClusterStatus, error) {
	conn, err := s.Dial(id)
	if err != nil {
		return nil, err
	}
	return pb.NewClusterServiceClient(conn).GetStatus(ctx, &pb.GetStatusRequest{Local: true})
}

// StartLeaderTerm initializes the clock for a new leader term. newestMS is the timestamp of the
// latest log entry. If the local wall clock differs from newestMS by more than MaxSkew, either the
// cluster was idle or the clock is wrong, so the other servers are polled first.
func (c *Clock) StartLeaderTerm(ctx context.Context, newestMS int64, others PeerServers) {
	newest := time.Duration(newestMS) * time.Millisecond
	if (c.readLocalClocks().wall - newest).Abs() > MaxSkew {
		c.pollPeers(ctx, others)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.estimator.startTerm(newest, c.readLocalClocks())
}

// MonitorSkew polls the other servers' clocks until ctx is done. It logs when this host's clock
// becomes skewed and when the clock recovers.
func (c *Clock) MonitorSkew(ctx context.Context, others PeerServers, log *slog.Logger) {
	tick := time.NewTicker(peerPollInterval)
	defer tick.Stop()
	for skewed := false; ; {
		c.pollPeers(ctx, others)
		switch ahead := c.LocalSkew(); {
		case ahead != 0 && !skewed:
			log.Warn("this host's clock differs from the majority of the cluster, so the majority's time is used; synchronize the clock with NTP", "ahead", ahead.Round(time.Second))
			skewed = true
		case ahead == 0 && skewed:
			log.Info("this host's clock is back in sync with the cluster")
			skewed = false
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// pollPeers reads the clocks of the other servers. It returns once a majority of servers, including
// this server, has been read, or after peerPollTimeout.
func (c *Clock) pollPeers(ctx context.Context, others PeerServers) {
	ctx, cancel := context.WithTimeout(ctx, peerPollTimeout)
	ids := others.IDs()
	results := make(chan bool, len(ids))
	var wg sync.WaitGroup
	for _, id := range ids {
		wg.Go(func() { results <- c.pollPeer(ctx, id, others) })
	}
	go func() { wg.Wait(); cancel() }()
	for known, asked := 1, 0; asked < len(ids) && 2*known <= len(ids)+1; asked++ {
		if <-results {
			known++
		}
	}
}

func (c *Clock) pollPeer(ctx context.Context, id string, others PeerServers) bool {
	status, err := others.FetchStatus(ctx, id)
	c.RecordPeerTime(id, status.GetClockMs())
	return err == nil
}
