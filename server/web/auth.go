package web

import (
	"context"
	"crypto/sha256"
	"net/http"
	"strings"
	"sync"
	"time"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/api"
	"llmos/transport"
)

// replicationLagTimeout is how long a follower waits for an unknown token to be replicated from the
// leader.
const replicationLagTimeout = 300 * time.Millisecond

// remoteAddr adapts http.Request.RemoteAddr to net.Addr.
type remoteAddr string

func (remoteAddr) Network() string  { return "tcp" }
func (a remoteAddr) String() string { return string(a) }

func deniedf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_DENIED, format, args...)
}

// authenticate identifies the sender of a request. It tries the bearer token, then the browser
// session, then the TLS client certificate.
func (ah *apiHandler) authenticate(r *http.Request) (transport.AuthInfo, error) {
	if given := r.Header.Get("Authorization"); given != "" {
		scheme, text, _ := strings.Cut(given, " ")
		if !strings.EqualFold(scheme, "Bearer") {
			return transport.AuthInfo{}, deniedf("the Authorization header does not contain a bearer token").Hint("send \"Authorization: Bearer TOKEN\"; to create a token, run: llmos token create --for NAME")
		}
		return ah.authenticateBearer(r.Context(), text)
	}
	who, known := transport.HTTPPeerAuthInfo(r)
	if guest, has, err := ah.authenticateSession(r); has && (err == nil || !known) {
		return guest, err
	}
	if !known {
		return who, deniedf("the request has no credentials").
			Hint("send the header \"Authorization: Bearer TOKEN\", or use the certificate in your client directory; to create a token, run: llmos token create --for NAME")
	}
	return who, nil
}

// authenticateBearer authenticates a client by a reusable token, without a certificate. As for
// every caller, permissions are looked up on each call.
func (ah *apiHandler) authenticateBearer(ctx context.Context, text string) (who transport.AuthInfo, err error) {
	token, err := transport.ParseToken(text)
	if err != nil {
		return who, fault.From(err).At("Authorization", 0)
	}
	if token.ClusterID != ah.src.ClusterID() {
		return who, deniedf("the token is for cluster %s, but this is cluster %s", token.ClusterID, ah.src.ClusterID()).At("Authorization", 0)
	}
	known := ah.lookupToken(ctx, token.ID)
	sum := sha256.Sum256(token.Secret)
	presented := &pb.ConsumeToken{Id: token.ID, SecretSha256: sum[:], Role: pb.MemberRole_MEMBER_ROLE_USER}
	if f := access.CheckReusableToken(known, presented, max(ah.src.LocalState().TimeMS(), ah.src.Now().UnixMilli())); f != nil {
		return who, fault.From(fault.Of(f)).At("Authorization", 0)
	}
	if known.Person == "" {
		return who, deniedf("token %s is a single-use join token and cannot authenticate API requests", token.ID).
			Hint("to create a token for API requests, run: llmos token create --for NAME --role member --queue QUEUE --ttl 90d").At("Authorization", 0)
	}
	return transport.TokenAuthInfo(token.ClusterID, token.ID), nil
}

// lookupToken returns a token's record, or nil if there is none. A follower waits briefly, because
// a new token may not have been replicated yet.
func (ah *apiHandler) lookupToken(ctx context.Context, id string) *pb.JoinToken {
	ctx, cancel := context.WithTimeout(ctx, replicationLagTimeout)
	defer cancel()
	st, _ := api.WaitForState(ctx, ah.src, func(st *state.State) bool {
		_, _, isMe := ah.src.Leader()
		return isMe || st.Token(id) != nil
	})
	return st.Token(id)
}

// streamLimiter limits the number of open streaming responses, in total and per user.
type streamLimiter struct {
	mu     sync.Mutex
	total  int
	byUser map[string]int
}

// acquire reserves a stream for member ID who. The caller must call release when the stream ends.
func (s *streamLimiter) acquire(who string) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.total >= maxOpenStreams || s.byUser[who] >= maxOpenStreamsPerUser {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "too many open streams: this server has %d, of which %d are yours", s.total, s.byUser[who]).
			Hint("close some streams, or use another server")
	}
	s.total++
	s.byUser[who]++
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.total--
		if s.byUser[who]--; s.byUser[who] == 0 {
			delete(s.byUser, who)
		}
	}, nil
}
