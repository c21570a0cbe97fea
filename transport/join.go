package transport

import (
	"context"
	"crypto"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	joinTimeout        = 30 * time.Second // total for all attempts, if ctx has no deadline
	joinAttemptTimeout = 10 * time.Second // timeout for one server
	maxJoinDialRounds  = 3                // rounds before giving up if no server is reachable
	minJoinRetryDelay  = 200 * time.Millisecond
	maxJoinRetryDelay  = 2 * time.Second
	gossipKeyBytes     = 32
)

// JoinRequest holds the arguments of Join.
type JoinRequest struct {
	// Addrs lists servers (host:port). An agent may also list other agents. One reachable member is
	// enough, and a host name stands for all of its addresses.
	Addrs  []string
	Lookup LookupFunc // resolves the host names in Addrs; nil selects the system's resolver
	Token  Token
	Role   pb.MemberRole
	// MemberID is chosen and stored by the joining process, so that a repeated join yields the same
	// member.
	MemberID string
	Hosts    []string // host names and addresses that the member will serve on; optional
	// Existing holds the credentials of a rejoining member, whose key is reused. If Existing is
	// nil, Join generates a key.
	Existing *Credentials
}

// JoinResult holds the credentials and cluster secrets that a new member receives. GossipKey is set
// for servers and agents. CAKeyDER and TaskSecret are set only for servers.
type JoinResult struct {
	Credentials *Credentials
	ClusterID   string
	ServerAddrs []string
	GossipKey   []byte
	CAKeyDER    []byte
	TaskSecret  []byte
	Generation  compat.Generation
}

// errPinMismatch means that the server's CA does not match the expected pin.
var errPinMismatch = errors.New("the server's certificate authority does not match the fingerprint in the token")

// Join obtains a certificate from the first server that can issue one. Join sends the token's
// secret only to a server whose certificate was issued by the CA that the token pins. An agent
// receives only a TokenProof, and responds with the addresses of the servers.
//
// Join follows NOT_LEADER redirects and retries transient errors until ctx is done, or for 30
// seconds if ctx has no deadline. Every returned error is a fault.
func Join(ctx context.Context, req JoinRequest) (*JoinResult, error) {
	id := Identity{ClusterID: req.Token.ClusterID, Role: req.Role, MemberID: req.MemberID}
	if err := id.Validate(); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot join the cluster: %w", err)
	}
	if len(req.Addrs) == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot join cluster %s: no server address was provided", id.ClusterID).
			Hint("specify a server with --join HOST:PORT")
	}
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, joinTimeout)
		defer cancel()
	}
	j := &joiner{req: req, id: id}
	if err := j.prepareRequest(); err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot join cluster %s: %w", id.ClusterID, err)
	}
	return j.run(ctx)
}

// joiner holds the state of one Join call. All attempts use the same key and request, so the
// cluster treats a repeated attempt as the same join.
type joiner struct {
	req     JoinRequest
	id      Identity
	key     crypto.Signer
	message *pb.JoinRequest
}

func (j *joiner) prepareRequest() (err error) {
	if j.req.Existing != nil {
		j.key = j.req.Existing.certs.Load().key
	} else if j.key, err = GenerateKey(); err != nil {
		return fmt.Errorf("cannot generate a private key: %w", err)
	}
	csr, err := NewCSR(j.key)
	if err != nil {
		return err
	}
	j.message = &pb.JoinRequest{TokenId: j.req.Token.ID, Secret: j.req.Token.Secret, Role: j.req.Role,
		MemberId: j.req.MemberID, CsrDer: csr, Hosts: j.req.Hosts}
	return nil
}

// run tries all addresses in rounds until a server admits the member, a server returns a permanent
// error or ctx is done. It gives up after maxJoinDialRounds if no server has responded.
func (j *joiner) run(ctx context.Context) (*JoinResult, error) {
	retry := backoff.New(minJoinRetryDelay, maxJoinRetryDelay)
	var all joinErrors
	for round := 1; ; round++ {
		joined, errs := j.tryAllServers(ctx)
		if joined != nil {
			return joined, nil
		}
		if ctx.Err() != nil && all.transient != nil {
			errs.transient = nil // Keep the earlier server response instead of the local timeout.
		}
		all.merge(errs)
		if all.permanent != nil || (all.transient == nil && round >= maxJoinDialRounds) {
			return nil, all.summaryError(ctx, j)
		}
		if ctxtime.Sleep(ctx, retry.Next()) != nil {
			return nil, all.summaryError(ctx, j)
		}
	}
}

// tryAllServers tries each address once. The leader that a server names, and the servers that an
// agent names, are tried next.
func (j *joiner) tryAllServers(ctx context.Context) (*JoinResult, joinErrors) {
	isAgent := j.id.Role == pb.MemberRole_MEMBER_ROLE_AGENT
	q := newDialQueue(ctx, j.req.Addrs, j.req.Lookup, func(ctx context.Context, addr string) (*Conn, error) {
		return dialTLS(ctx, &hostNetwork{}, addr, pinnedMemberTLSConfig(j.req.Token.CAPin, j.id.ClusterID, isAgent))
	})
	defer q.close()
	errs := joinErrors{retryLimits: isAgent}
	for errs.permanent == nil {
		r, ok := q.next()
		if !ok {
			break
		}
		if r.err != nil {
			errs.recordDial(r.addr, r.err)
		} else if peer, _ := r.conn.Peer(); peer.Role != pb.MemberRole_MEMBER_ROLE_SERVER {
			sum := sha256.Sum256(j.req.Token.Secret)
			servers, err := callFindServers(ctx, r.conn, &pb.FindServersRequest{TokenId: j.req.Token.ID, Proof: TokenProof(sum[:], peer.MemberID)})
			errs.recordReferral(r.addr, err)
			q.pushFront(servers...)
		} else if joined, err := j.tryServer(ctx, r.addr, r.conn); err == nil {
			return joined, errs
		} else if leader := errs.recordAttempt(err); leader != "" {
			q.pushFront(leader)
		}
	}
	return nil, errs
}

// tryServer makes one join attempt over a connection to a verified server, and closes conn.
func (j *joiner) tryServer(ctx context.Context, addr string, conn *Conn) (*JoinResult, error) {
	ctx, cancel := context.WithTimeout(ctx, joinAttemptTimeout)
	defer cancel()
	defer conn.Close()
	// Use only the verified connection, without reconnecting.
	client, err := NewGRPCClientFromConn(conn)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", addr, err)
	}
	defer client.Close()
	resp, err := pb.NewJoinServiceClient(client).Join(ctx, j.message)
	if err != nil {
		return nil, err
	}
	return j.validateResponse(addr, resp)
}

// validateResponse checks a server's join response before any part of the response is used or
// stored.
func (j *joiner) validateResponse(addr string, resp *pb.JoinResponse) (*JoinResult, error) {
	bad := func(err error) error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot join cluster %s: invalid response from %s: %w", j.id.ClusterID, addr, err)
	}
	creds, err := Pin(j.req.Token.CAPin).CredentialsFromResponse(resp, j.key, j.id.ClusterID)
	if err != nil {
		return nil, bad(err)
	}
	if creds.Identity() != j.id {
		return nil, bad(fmt.Errorf("the certificate is for %s, not for %s", creds.Identity(), j.id))
	}
	server := j.id.Role == pb.MemberRole_MEMBER_ROLE_SERVER
	if (server || j.id.Role == pb.MemberRole_MEMBER_ROLE_AGENT) && len(resp.GossipKey) != gossipKeyBytes {
		return nil, bad(fmt.Errorf("the gossip key is %d bytes long, expected %d", len(resp.GossipKey), gossipKeyBytes))
	}
	if server && (len(resp.CaKeyDer) == 0 || len(resp.TaskSecret) == 0) {
		return nil, bad(errors.New("the CA key or the task secret is missing"))
	}
	return &JoinResult{Credentials: creds, ClusterID: resp.ClusterId, ServerAddrs: resp.ServerAddrs, GossipKey: resp.GossipKey,
		CAKeyDER: resp.CaKeyDer, TaskSecret: resp.TaskSecret, Generation: compat.NewGeneration(resp.Generation, resp.GenerationTag)}, nil
}
