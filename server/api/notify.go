package api

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/notifier"
)

// This file implements NotifyService. Addresses and the SMTP password are encrypted before they
// enter the Raft log, and no method returns them.

type notifyService struct {
	pb.UnimplementedNotifyServiceServer
	server  SecretsBackend
	testing sync.Map // IDs of the users whose test message is being sent
}

// RegisterNotifyService registers NotifyService with s. The gRPC server must use the interceptors
// returned by Interceptors.
func RegisterNotifyService(s grpc.ServiceRegistrar, server SecretsBackend) {
	pb.RegisterNotifyServiceServer(s, &notifyService{server: server})
}

func (s *notifyService) propose(ctx context.Context, cmd *pb.Command) (index uint64, err error) {
	caller, _ := CallerFromContext(ctx)
	auth.SetCommandCaller(ctx, cmd, caller, s.server)
	results, err := s.server.Propose(ctx, cmd)
	if err != nil {
		return 0, err
	}
	return results[0].Index, fault.Of(results[0].GetFault())
}

// AddDestination creates a destination, and returns the signing key of a webhook.
func (s *notifyService) AddDestination(ctx context.Context, req *pb.AddDestinationRequest) (*pb.AddDestinationResponse, error) {
	caller := auth.FromContext(ctx)
	if err := checkSubscription(caller, req); err != nil {
		return nil, err
	}
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	entry, err := notifier.MatchAllowlist(st.NotifySettings().GetAllowlist(), req.Kind, req.Address)
	if err != nil {
		return nil, err
	}
	events := slices.Compact(slices.Sorted(slices.Values(req.Events)))
	d := &pb.Destination{User: caller.UserID(), Name: req.Name, Kind: req.Kind, Receiver: entry, Events: events, Queue: req.Queue, Limit: caller.UserRecord().Limit()}
	if d.Limit != nil {
		d.Credential = caller.CallerIdentity().MemberID
	}
	target := &pb.DestinationTarget{Address: req.Address}
	resp := &pb.AddDestinationResponse{}
	switch {
	case req.Kind != pb.DestinationKind_DESTINATION_KIND_EMAIL:
		target.SigningKey, resp.SigningKey = notifier.NewSigningKey()
	case st.NotifySettings().GetSmtp() == nil:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the cluster has no SMTP server").Hint("ask an administrator to run: llmos notify smtp HOST:PORT --from ADDRESS")
	default:
		d.Receiver = req.Address
	}
	d.Sealed, err = notifier.EncryptTarget(s.server.KeyManager(), d, target)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encrypt the address: %w", err)
	}
	resp.Index, err = s.propose(ctx, &pb.Command{Op: &pb.Command_ChangeDestination{ChangeDestination: &pb.ChangeDestination{Add: d}}})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// checkSubscription validates a new destination, and checks that the caller may see its events.
func checkSubscription(caller *auth.Principal, req *pb.AddDestinationRequest) error {
	isUnknown := func(e pb.NotifyEvent) bool { return e == 0 || pb.NotifyEvent_name[int32(e)] == "" }
	switch {
	case !access.IsValidSecretName(req.Name): // not quoted, because the name may be a misplaced URL
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid destination name").Hint("use letters and digits, optionally separated by . _ or -")
	case req.Kind == 0 || pb.DestinationKind_name[int32(req.Kind)] == "":
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown destination kind %d", req.Kind).Hint("use webhook, Slack or email")
	case slices.ContainsFunc(req.Events, isUnknown):
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request has an unknown event").Hint("use finished, failed, preempted, stalled, diverged, idle, crashing, unhealthy or pool-failed")
	case req.Queue != "" && len(req.Events) == 0:
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a subscription to a queue needs events").Hint("add the events, such as --events failed")
	}
	if slices.Contains(req.Events, pb.NotifyEvent_NOTIFY_EVENT_UNHEALTHY) || slices.Contains(req.Events, pb.NotifyEvent_NOTIFY_EVENT_POOL_FAILED) {
		if err := caller.RequirePermission(access.ManageNodes, access.RootQueue, ""); err != nil {
			return err
		}
	}
	if req.Queue == "" {
		return nil
	}
	return caller.RequirePermission(access.ViewJobs, req.Queue, "")
}

// ownsDestination reports whether d belongs to the caller. Somebody else may hold a limited
// credential, so such a credential owns only the destinations that have the same limit.
func ownsDestination(caller *auth.Principal, d *pb.Destination) bool {
	limit := caller.UserRecord().Limit()
	return d != nil && d.User == caller.UserID() && (limit == nil || proto.Equal(limit, d.Limit))
}

// ListDestinations returns the caller's destinations, or those of all users.
func (s *notifyService) ListDestinations(ctx context.Context, req *pb.ListDestinationsRequest) (*pb.ListDestinationsResponse, error) {
	caller := auth.FromContext(ctx)
	if req.GetAll() {
		if err := caller.RequirePermission(access.Administer, access.RootQueue, ""); err != nil {
			return nil, err
		}
	}
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.ListDestinationsResponse{Settings: &pb.NotifySettings{Allowlist: st.NotifySettings().GetAllowlist()}}
	if smtp := st.NotifySettings().GetSmtp(); smtp != nil && caller.IsAllowed(access.Administer, access.RootQueue, "") {
		resp.Settings.Smtp = &pb.SMTPServer{Address: smtp.Address, From: smtp.From, Username: smtp.Username}
	}
	for d := range st.Destinations() {
		if !req.GetAll() && !ownsDestination(caller, d) {
			continue
		}
		view := state.CopyDestination(d)
		view.Sealed = nil
		view.User = cmp.Or(st.User(d.User).GetName(), d.User)
		resp.Destinations = append(resp.Destinations, view)
	}
	return resp, nil
}

// RemoveDestination removes a destination of the caller. An administrator can remove any destination.
func (s *notifyService) RemoveDestination(ctx context.Context, req *pb.RemoveDestinationRequest) (*pb.RemoveDestinationResponse, error) {
	caller := auth.FromContext(ctx)
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	user := caller.UserID()
	if req.GetUser() != "" {
		if err := caller.RequirePermission(access.Administer, access.RootQueue, ""); err != nil {
			return nil, err
		}
		user = access.MemberIDs(st, req.User)[0]
	} else if !ownsDestination(caller, st.Destination(user, req.GetName())) {
		return nil, fault.Of(state.UnknownDestinationFault(req.GetName()))
	}
	change := &pb.ChangeDestination{RemoveUser: user, RemoveName: req.GetName()}
	index, err := s.propose(ctx, &pb.Command{Op: &pb.Command_ChangeDestination{ChangeDestination: change}})
	if err != nil {
		return nil, err
	}
	return &pb.RemoveDestinationResponse{Index: index}, nil
}

// TestDestination sends a test message without the outbox, so that the caller gets the result. Each
// user can run one test at a time.
func (s *notifyService) TestDestination(ctx context.Context, req *pb.TestDestinationRequest) (*pb.TestDestinationResponse, error) {
	caller := auth.FromContext(ctx)
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	d := st.Destination(caller.UserID(), req.GetName())
	if !ownsDestination(caller, d) {
		return nil, fault.Of(state.UnknownDestinationFault(req.GetName()))
	}
	if pause := notifier.RemainingPause(d, time.Now()); pause > 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the receiver of destination %s has requested a pause with Retry-After", d.Name).
			Hint("try again in %s", pause.Truncate(time.Second)+time.Second)
	}
	if _, busy := s.testing.LoadOrStore(d.User, true); busy {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "your previous test message is still being sent").Hint("try again in a few seconds")
	}
	defer s.testing.Delete(d.User)
	sender := notifier.NewSender(s.server.KeyManager())
	defer sender.Close()
	message := notifier.NewTestMessage(st, d.Name, time.Now())
	if err := sender.Send(ctx, st.NotifySettings(), d, message); err != nil {
		s.storePause(ctx, d, err)
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the test of destination %s failed: %w", d.Name, err).
			Hint("check the receiver, and that the servers can connect to the receiver")
	}
	return &pb.TestDestinationResponse{Id: message.ID}, nil
}

// storePause stores the pause that a receiver has requested in response to a test message, if any.
func (s *notifyService) storePause(ctx context.Context, d *pb.Destination, sendErr error) {
	record := &pb.RecordDeliveries{User: d.User, Destination: d.Name}
	notifier.RecordError(record, sendErr)
	if record.PauseMs > 0 {
		// After an error, the receiver repeats its request in response to the next message.
		_, _ = s.propose(ctx, &pb.Command{Op: &pb.Command_RecordDeliveries{RecordDeliveries: record}})
	}
}

// SetNotifySettings changes the allowlist or the SMTP server.
func (s *notifyService) SetNotifySettings(ctx context.Context, req *pb.SetNotifySettingsRequest) (*pb.SetNotifySettingsResponse, error) {
	allow, err := normalizeAllowlist(req.GetAllow())
	if err != nil {
		return nil, err
	}
	disallow, err := normalizeAllowlist(req.GetDisallow())
	if err != nil {
		return nil, err
	}
	smtp, err := s.storableSMTPServer(req.GetSmtp(), req.GetSmtpPassword())
	if err != nil {
		return nil, err
	}
	change := &pb.ChangeNotifySettings{Allow: allow, Disallow: disallow, Smtp: smtp, RemoveSmtp: req.GetRemoveSmtp()}
	index, err := s.propose(ctx, &pb.Command{Op: &pb.Command_ChangeNotifySettings{ChangeNotifySettings: change}})
	if err != nil {
		return nil, err
	}
	return &pb.SetNotifySettingsResponse{Index: index}, nil
}

func normalizeAllowlist(entries []string) (normalized []string, err error) {
	for _, entry := range entries {
		entry, err := notifier.NormalizeAllowlistEntry(entry)
		if err != nil {
			return nil, err
		}
		normalized = append(normalized, entry)
	}
	return normalized, nil
}

// storableSMTPServer validates an SMTP server and encrypts its password. It returns nil for nil.
func (s *notifyService) storableSMTPServer(requested *pb.SMTPServer, password string) (*pb.SMTPServer, error) {
	if requested == nil {
		return nil, nil
	}
	if err := notifier.CheckSMTPServer(requested, password); err != nil {
		return nil, err
	}
	smtp := &pb.SMTPServer{Address: requested.Address, From: requested.From, Username: requested.Username}
	if password == "" {
		return smtp, nil
	}
	sealed, err := notifier.EncryptPassword(s.server.KeyManager(), smtp, password)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encrypt the SMTP password: %w", err)
	}
	smtp.SealedPassword = sealed
	return smtp, nil
}
