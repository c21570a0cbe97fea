package raftrecovery

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
)

const (
	statusTimeout      = 2 * time.Second // for one status request
	statusPollInterval = 300 * time.Millisecond
	maxPeerAddrs       = 16 // maximum number of servers to contact
	noDuplicate        = "-"
)

// toPeerStatus extracts a PeerStatus from a server's status.
func toPeerStatus(s *pb.ClusterStatus) PeerStatus {
	w := PeerStatus{Term: s.GetTerm(), Log: LogPosition{Term: s.GetLastLogTerm(), Index: s.GetLastLogIndex()}}
	for _, o := range s.GetServers() {
		if o.Voter {
			w.Voters = append(w.Voters, o.Id)
		}
	}
	return w
}

// PollVoters requests the status of the other voters until all have responded or ctx is done. A
// response may reveal additional voters, which are polled too.
//
// getStatus receives the address that another server reported for id, or "" if there is none.
// onStatus receives each response and whether that server's log is ahead of the local log.
func (g *ElectionGate) PollVoters(ctx context.Context, getStatus func(ctx context.Context, id, addr string) (*pb.ClusterStatus, error), onStatus func(s *pb.ClusterStatus, peerAhead bool)) {
	addrs := map[string]string{}
	for missing := g.PendingVoters(); len(missing) > 0 && ctx.Err() == nil; missing = g.PendingVoters() {
		responses := make([]*pb.ClusterStatus, len(missing))
		var all sync.WaitGroup
		for i, id := range missing {
			all.Go(func() {
				callCtx, cancel := context.WithTimeout(ctx, statusTimeout)
				defer cancel()
				if status, err := getStatus(callCtx, id, addrs[id]); err == nil {
					onStatus(status, g.RecordPeerStatus(id, toPeerStatus(status)))
					responses[i] = status
				}
			})
		}
		all.Wait()
		progressed := false
		for _, status := range responses {
			progressed = progressed || status != nil
			for _, o := range status.GetServers() {
				addrs[o.Id] = o.Addr
			}
		}
		if !progressed {
			_ = ctxtime.Sleep(ctx, statusPollInterval)
		}
	}
}

// RejoinRequest checks whether a server can rejoin the cluster under a new ID. The requests use the
// server's old certificate.
type RejoinRequest struct {
	Dir    string // data directory, for error messages
	ID     string // the server's old ID
	Reason string // why the server must rejoin, such as "is a copy of ..."
	Creds  *transport.Credentials
	Addrs  []string // addresses of other servers

	Timeout       time.Duration // how long to wait for a leader
	ConfirmPeriod time.Duration // how long the leader's report about the old ID must stay unchanged
}

// dialPeers creates clients for the other servers. done closes the connections.
func (r RejoinRequest) dialPeers() (clients []pb.ClusterServiceClient, done func()) {
	var conns []*grpc.ClientConn
	for _, addr := range r.Addrs[:min(len(r.Addrs), maxPeerAddrs)] {
		if conn, err := transport.NewGRPCClient(addr, r.Creds, pb.MemberRole_MEMBER_ROLE_SERVER); err == nil { // skip invalid addresses
			conns, clients = append(conns, conn), append(clients, pb.NewClusterServiceClient(conn))
		}
	}
	return clients, func() {
		for _, conn := range conns {
			_ = conn.Close()
		}
	}
}

// ClusterHasOtherVoters reports whether the leader lists a voter other than this server. The
// directory may have been copied before the other voters joined.
func (r RejoinRequest) ClusterHasOtherVoters(ctx context.Context) bool {
	clients, done := r.dialPeers()
	defer done()
	return slices.ContainsFunc(r.fetchLeaderStatus(ctx, clients).GetServers(), func(s *pb.ServerStatus) bool { return s.Voter && s.Id != r.ID })
}

// WaitForAdmission waits until a leader with quorum confirms that no other process uses this
// server's ID, and returns the cluster's generation. It returns an error if the ID is in use or no
// leader responds. It changes nothing.
func (r RejoinRequest) WaitForAdmission(ctx context.Context) (g compat.Generation, err error) {
	ctx, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	clients, done := r.dialPeers()
	defer done()
	lastAddr, since := "", time.Now() // the leader's health data lags, so the result must be stable
	for ctx.Err() == nil {
		status := r.fetchLeaderStatus(ctx, clients)
		now := r.duplicateAddr(status)
		if now != lastAddr {
			lastAddr, since = now, time.Now()
		}
		if lastAddr != "" && time.Since(since) >= r.ConfirmPeriod {
			if lastAddr == noDuplicate {
				return compat.NewGeneration(status.GetGeneration(), status.GetGenerationTag()), nil
			}
			return g, r.duplicateServerError(lastAddr)
		}
		_ = ctxtime.Sleep(ctx, statusPollInterval)
	}
	return g, r.noQuorumError()
}

// duplicateAddr returns the address at which the leader reaches another process with this server's
// ID. It returns noDuplicate if there is no such process, and "" if status is nil.
func (r RejoinRequest) duplicateAddr(status *pb.ClusterStatus) string {
	for _, s := range status.GetServers() {
		if s.Id == r.ID && s.Reachable {
			return s.Addr
		}
	}
	if status == nil {
		return ""
	}
	return noDuplicate
}

// fetchLeaderStatus returns the cluster status as reported by the leader, or nil if there is no
// leader.
func (r RejoinRequest) fetchLeaderStatus(ctx context.Context, clients []pb.ClusterServiceClient) *pb.ClusterStatus {
	for _, c := range clients {
		callCtx, cancel := context.WithTimeout(ctx, statusTimeout)
		status, err := c.GetStatus(callCtx, &pb.GetStatusRequest{}, grpc.WaitForReady(false))
		cancel()
		if err == nil && status.LeaderId != "" {
			return status
		}
	}
	return nil
}

func (r RejoinRequest) duplicateServerError(addr string) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "data directory %s %s, but server %s is still running at %s; nothing was changed", r.Dir, r.Reason, r.ID, addr).
		At("data-dir", 0).Hint("start this server with an empty --data-dir and a new join token; to create the token, run: llmos token create --role server")
}

func (r RejoinRequest) noQuorumError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "data directory %s %s, so server %s must rejoin with a new ID, but no quorum of servers is reachable to admit the server; nothing was changed",
		r.Dir, r.Reason, r.ID).At("data-dir", 0).
		Hint("start the other servers; if the other servers are lost, run llmos server recover on the most recent data directory; if this directory was moved here and no other copy exists, start the server once with --moved")
}
