package agent

import (
	"context"
	"crypto/sha256"
	"log/slog"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/time/rate"

	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/transport"
	"llmos/transport/datadir"
	"llmos/transport/gossip"
)

const (
	maxSavedPeers         = 8 // addresses of other agents that are saved to disk
	discoveryInterval     = 2 * time.Second
	fastDiscoveryInterval = 200 * time.Millisecond // with Config.FastGossip
	maxDiscoveryBackoff   = 16                     // in intervals

	// Limits on the requests of hosts without a certificate. Each request causes a call to a server.
	referralsPerSecond = 20
	referralBurst      = 100
	referralTimeout    = 4 * time.Second
)

// serverDiscovery answers other hosts' requests for the server addresses. If no known server is
// reachable, serverDiscovery requests the addresses from other members.
type serverDiscovery struct {
	pb.UnimplementedJoinServiceServer
	dataDir  *dataDir
	sessions *sessionManager
	members  func() []gossip.Member
	interval time.Duration
	limiter  *rate.Limiter
	log      *slog.Logger
}

func newServerDiscovery(cfg Config, data *dataDir, sessions *sessionManager, g *gossip.Gossip) *serverDiscovery {
	d := &serverDiscovery{dataDir: data, sessions: sessions, members: gossipMemberLister(g), interval: discoveryInterval,
		limiter: rate.NewLimiter(referralsPerSecond, referralBurst), log: cfg.Log}
	if cfg.FastGossip {
		d.interval = fastDiscoveryInterval
	}
	return d
}

// FindServers returns the servers' addresses to another agent, or to a joining host whose proof a
// server accepts. Errors contain no addresses, because the caller may be a stranger.
func (d *serverDiscovery) FindServers(ctx context.Context, req *pb.FindServersRequest) (*pb.FindServersResponse, error) {
	unavailable := fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the agent cannot reach a server")
	if id, _ := transport.PeerIdentity(ctx); id.Role == pb.MemberRole_MEMBER_ROLE_AGENT {
		if !d.sessions.isConnected() {
			return nil, unavailable
		}
		return &pb.FindServersResponse{ServerAddrs: d.sessions.addrBook.servers()}, nil
	}
	denied := fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the join token is unknown, expired or revoked")
	if len(req.GetProof()) != sha256.Size || len(req.GetTokenId()) > limits.IDBytes {
		return nil, denied
	}
	if !d.limiter.Allow() {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the agent has received too many join attempts")
	}
	ctx, cancel := context.WithTimeout(ctx, referralTimeout)
	defer cancel()
	addrs, err := transport.FindServers(ctx, d.sessions.addrBook.servers(), d.dataDir.creds, pb.MemberRole_MEMBER_ROLE_SERVER,
		&pb.FindServersRequest{TokenId: req.GetTokenId(), Proof: req.GetProof()})
	if err != nil {
		d.log.Debug("no server verified the token of a joining host", "error", err)
		return nil, unavailable
	}
	if len(addrs) == 0 {
		return nil, denied
	}
	return &pb.FindServersResponse{ServerAddrs: addrs}, nil
}

// run saves the addresses of some other agents while there is a session. Without a session, it
// requests the servers' addresses from those agents and from Config.Join. That finds the cluster
// even if the agent missed a change of the gossip key.
func (d *serverDiscovery) run(ctx context.Context) {
	var peers []string
	if _, err := datadir.ReadJSON(d.dataDir.Path(peersFile), &peers); err != nil {
		d.log.Warn("failed to read the saved addresses of other agents", "error", err)
	}
	searches := 0
	for ctxtime.Sleep(ctx, backoff.Delay(d.interval, maxDiscoveryBackoff*d.interval, searches)) == nil {
		if d.sessions.isConnected() {
			searches = 0
			peers = d.savePeers(peers)
			continue
		}
		// A server in gossip is already a candidate. Requests would only add load to an election.
		if len(gossipServerAddrs(d.members)()) > 0 {
			continue
		}
		searches++
		book := d.sessions.addrBook
		addrs, err := transport.FindServers(ctx, slices.Concat(book.joinAddrs, peers), d.dataDir.creds, pb.MemberRole_MEMBER_ROLE_UNSPECIFIED, &pb.FindServersRequest{})
		if err != nil {
			d.log.Debug("no member provided the addresses of the servers", "error", err)
			continue
		}
		book.setReferred(addrs)
	}
}

// savePeers updates the saved agent addresses from gossip, and returns the addresses on disk.
func (d *serverDiscovery) savePeers(saved []string) []string {
	var alive []string
	for _, m := range d.members() {
		if m.Meta.Role == pb.MemberRole_MEMBER_ROLE_AGENT && m.ID != d.dataDir.id.MemberID {
			alive = append(alive, m.Meta.Addr)
		}
	}
	next := choosePeers(saved, alive)
	if slices.Equal(next, saved) {
		return saved
	}
	if err := d.dataDir.WriteJSON(peersFile, next); err != nil {
		d.log.Debug("failed to save the addresses of other agents", "error", err)
		return saved
	}
	return next
}

// choosePeers returns up to maxSavedPeers addresses. It prefers saved peers that are alive, so that
// the file rarely changes, and then random live peers. The remaining saved peers fill the list,
// because they may only be restarting.
func choosePeers(saved, alive []string) (next []string) {
	rand.Shuffle(len(alive), func(i, k int) { alive[i], alive[k] = alive[k], alive[i] })
	kept := slices.DeleteFunc(slices.Clone(saved), func(addr string) bool { return !slices.Contains(alive, addr) })
	for _, addr := range slices.Concat(kept, alive, saved) {
		if len(next) < maxSavedPeers && !slices.Contains(next, addr) {
			next = append(next, addr)
		}
	}
	slices.Sort(next)
	return next
}
