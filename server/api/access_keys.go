package api

import (
	"context"
	"crypto/rand"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/gateway/routes"
	"llmos/server/jobspec"
)

const (
	maxAccessKeyTTL = 10 * 366 * 24 * time.Hour // for keys that expire
	maxRateLimit    = 1_000_000_000_000         // requests or tokens per minute
)

// CreateAccessKey creates an API key for gateway clients. Only this response contains the full key,
// because the cluster stores just a hash of the secret.
func (s *clusterService) CreateAccessKey(ctx context.Context, req *pb.CreateAccessKeyRequest) (*pb.CreateAccessKeyResponse, error) {
	caller := auth.FromContext(ctx)
	if err := validateAccessKeyRequest(req); err != nil {
		return nil, err
	}
	req = proto.CloneOf(req)
	req.Queue = queueOfNewKey(caller, req.Queue)
	if err := authorizeNewKey(caller, req); err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if name := req.GetQueue(); name != "" && st.Queue(name) == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no queue %q", name).Hint("to list the queues, run: llmos queue ls").At("queue", 0)
	}
	random := make([]byte, routes.KeyIDBytes+routes.KeySecretBytes)
	_, _ = rand.Read(random) // never fails: crypto/rand crashes the process instead
	shown, key := routes.NewAccessKey(random)
	key.Name, key.Queue, key.User, key.CreatedMs = strings.TrimSpace(req.GetName()), req.GetQueue(), callerUserID(ctx), s.nowMS(st)
	key.Control = req.GetControl()
	if req.GetTtlMs() > 0 {
		key.ExpiresMs = key.CreatedMs + req.GetTtlMs()
	}
	if l := req.GetLimit(); l.GetRequestsPerMin() > 0 || l.GetTokensPerMin() > 0 {
		key.Limit = l
	}
	if needsPersonalKey(caller, req.GetQueue()) {
		if err := makeKeyPersonal(ctx, st, key); err != nil {
			return nil, err
		}
	}
	if _, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_CreateAccessKey{CreateAccessKey: &pb.CreateAccessKey{Key: key}}}); err != nil {
		return nil, err
	}
	s.log.Info("API key created", "key", key.Id, "name", key.Name, "queue", key.Queue, "user", key.User)
	resp := &pb.CreateAccessKeyResponse{Key: shown, Record: redactKeyHash(key)}
	if caller.ActsForJob() {
		status := s.b.ClusterStatus(ctx, false)
		resp.Gateways, resp.GatewayCa = status.GetGateways(), status.GetGatewayCa()
	}
	return resp, nil
}

// queueOfNewKey returns the queue for a key whose request names the given queue, or "" for all queues that
// the caller may use. Only an explicit "/" lets a key reach the whole cluster.
func queueOfNewKey(caller *auth.Principal, named string) string {
	switch {
	case named == access.RootQueue:
		return ""
	case named == "" && caller.IsAllowed(access.CallServices, access.RootQueue, "") && !caller.ActsForJob():
		return state.DefaultQueue
	}
	return named
}

func validateAccessKeyRequest(req *pb.CreateAccessKeyRequest) error {
	invalid := func(field, format string, args ...any) *fault.Error {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...).At(field, 0)
	}
	name, limit := strings.TrimSpace(req.GetName()), req.GetLimit()
	switch {
	case len(name) > limits.IDBytes || strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == 0x7f }):
		return invalid("name", "invalid API key name %.40q", name).Hint("use a single line of at most %d bytes that identifies who uses the key", limits.IDBytes)
	case req.GetTtlMs() < 0 || req.GetTtlMs() > maxAccessKeyTTL.Milliseconds():
		return invalid("expires", "API key lifetime %s is out of range", jobspec.FormatDuration(req.GetTtlMs())).Hint("omit the lifetime for a key that never expires")
	case limit.GetRequestsPerMin() < 0 || limit.GetRequestsPerMin() > maxRateLimit:
		return invalid("requests_per_min", "a rate limit of %d requests per minute is out of range", limit.GetRequestsPerMin()).Hint("omit the field for no limit")
	case limit.GetTokensPerMin() < 0 || limit.GetTokensPerMin() > maxRateLimit:
		return invalid("tokens_per_min", "a rate limit of %d tokens per minute is out of range", limit.GetTokensPerMin()).Hint("omit the field for no limit")
	}
	return checkFieldLength("queue", req.GetQueue(), maxNameLen)
}

// redactKeyHash returns a copy of key without the hash of the secret.
func redactKeyHash(key *pb.AccessKey) *pb.AccessKey {
	shown := proto.CloneOf(key)
	shown.SecretSha256 = nil
	return shown
}

// ListAccessKeys returns the API keys that the caller may manage, sorted by queue and name. The
// hashes are omitted. A job's service key is listed only after its owner has lost access, because a
// script that removes unknown keys must not break running jobs.
func (s *clusterService) ListAccessKeys(ctx context.Context, _ *pb.ListAccessKeysRequest) (*pb.ListAccessKeysResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.ListAccessKeysResponse{}
	now := s.nowMS(st)
	for d := range access.Delegates(st, now, access.KeyKinds...) {
		key := d.Key
		if d.Kind == access.ServiceKey && keyOwnerHasAccess(ctx, st, key, now) {
			continue
		}
		if auth.FromContext(ctx).CanManageKey(key) {
			resp.Keys = append(resp.Keys, redactKeyHash(key))
		}
	}
	slices.SortStableFunc(resp.Keys, func(a, b *pb.AccessKey) int {
		if d := strings.Compare(a.Queue, b.Queue); d != 0 {
			return d
		}
		return strings.Compare(a.Name, b.Name)
	})
	return resp, nil
}

func keyOwnerHasAccess(ctx context.Context, st *state.State, key *pb.AccessKey, nowMS int64) bool {
	owner := auth.FromContext(ctx).AccessTable().Actor(key.User, nil)
	return access.Allow(owner, access.SubmitJobs, key.Queue, "") && access.HasLogin(st.User(key.User), key.Queue, nowMS)
}

// RemoveAccessKey revokes an API key, given by ID or name. Connected gateways reject the key
// immediately.
func (s *clusterService) RemoveAccessKey(ctx context.Context, req *pb.RemoveAccessKeyRequest) (*pb.RemoveAccessKeyResponse, error) {
	id := req.GetId()
	if shown, _, whole := routes.ParseAccessKey(id); whole { // the user passed the full key
		id = shown
	}
	if id == "" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request does not specify an API key").Hint("to list the API keys, run: llmos key ls").At("id", 0)
	}
	if err := checkFieldLength("id", id, maxNameLen); err != nil {
		return nil, err
	}
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if id, err = auth.ResolveAccessKeyID(ctx, st, id); err != nil {
		return nil, err
	}
	res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_RemoveAccessKey{RemoveAccessKey: &pb.RemoveAccessKey{Id: id, User: callerUserID(ctx)}}})
	if err != nil {
		return nil, err
	}
	s.log.Info("API key removed", "key", id, "user", callerUserID(ctx))
	return &pb.RemoveAccessKeyResponse{Index: res.Index}, nil
}
