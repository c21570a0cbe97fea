package api

import (
	"cmp"
	"context"
	"log/slog"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/oidc"
)

// This file implements AccessService, which reads and changes users' roles.
//
// The handlers contain no policy logic. Package access validates each change in the state machine,
// so the API and the state machine reject a change with the same message. A handler previews a
// change by applying it in a transaction that is then discarded.

type accessService struct {
	pb.UnimplementedAccessServiceServer
	b   Backend
	log *slog.Logger
}

// requestingUserID returns the user ID under which the state machine authorizes the caller, or ""
// if the caller is a server.
func requestingUserID(ctx context.Context) string {
	if p := auth.FromContext(ctx); !access.IsServer(p.UserRecord()) {
		return p.UserID()
	}
	return ""
}

// accessChangeCommands returns the command for change c. If the caller has no user record yet, a
// command that creates the record comes first.
func accessChangeCommands(ctx context.Context, c *pb.ChangeAccess) (out []*pb.Command) {
	c.User = requestingUserID(ctx)
	return append(backfillUserCommands(ctx), changeAccessCommand(c))
}

// backfillUserCommands returns a command that creates the caller's user record, or nil if no record
// is needed.
func backfillUserCommands(ctx context.Context) []*pb.Command {
	if user := requestingUserID(ctx); user != "" && auth.FromContext(ctx).IsUnregistered() {
		return []*pb.Command{changeAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Meet{Meet: user}})}
	}
	return nil
}

func changeAccessCommand(c *pb.ChangeAccess) *pb.Command {
	return &pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: c}}
}

// previewChange returns the effects that c would have, or the error that would reject c.
func (s *accessService) previewChange(ctx context.Context, c *pb.ChangeAccess) (*pb.AccessChanges, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	txn := state.Begin(st, st.Index()+1, s.b.Now().UnixMilli())
	var before *access.Table
	for _, cmd := range accessChangeCommands(ctx, c) {
		before = access.NewTable(txn)
		if f := access.ApplyChange(txn, proto.CloneOf(cmd.GetChangeAccess())); f != nil {
			return nil, fault.Of(f)
		}
	}
	after := access.NewTable(txn)
	out := &pb.AccessChanges{Changes: access.DescribeChanges(before, after), Doubts: access.CredentialWarnings(txn, before, after, txn.TimeMS())}
	if c.GetPolicy() != nil {
		out.Changes = access.AppendPolicyChanges(out.Changes, st.AccessPolicy(), txn.AccessPolicy())
		out.Doubts = append(out.Doubts, access.PolicyWarnings(txn)...)
	}
	out.Doubts = append(out.Doubts, secondTeamWarnings(st, txn)...)
	return out, nil
}

// applyChange commits c and returns the effects. With dryRun set, nothing is committed.
func (s *accessService) applyChange(ctx context.Context, c *pb.ChangeAccess, dryRun bool) (*pb.AccessChanges, error) {
	changes, err := s.previewChange(ctx, c)
	if err != nil || dryRun {
		return changes, err
	}
	if changes.Index, err = commitAccessCommands(ctx, s.b, accessChangeCommands(ctx, c)); err != nil {
		return nil, err
	}
	s.log.Info("access policy changed", "user", auth.FromContext(ctx).UserID(), "changes", changes.Changes)
	return changes, nil
}

// proposeAccessCommands proposes cmds with the caller attached, so that the audit log names the
// caller. A command that backfills a user record gets no caller, because the user did not request
// it.
func proposeAccessCommands(ctx context.Context, b Backend, cmds []*pb.Command) ([]*pb.Result, error) {
	for _, cmd := range cmds {
		if cmd.GetChangeAccess().GetMeet() == "" {
			auth.SetCommandCaller(ctx, cmd, auth.FromContext(ctx).CallerIdentity(), b)
		}
	}
	return b.Propose(ctx, cmds...)
}

func commitAccessCommands(ctx context.Context, b Backend, cmds []*pb.Command) (index uint64, err error) {
	results, err := proposeAccessCommands(ctx, b, cmds)
	if err != nil {
		return 0, err
	}
	for _, r := range results {
		if r.Fault != nil {
			return 0, fault.Of(r.Fault)
		}
		index = r.Index
	}
	return index, nil
}

// SetAccess replaces the access policy.
func (s *accessService) SetAccess(ctx context.Context, req *pb.SetAccessRequest) (*pb.AccessChanges, error) {
	if req.GetPolicy() == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request contains no access policy").At("policy", 0)
	}
	if err := oidc.ValidateCAPEM(req.Policy.GetProvider().GetCaPem()); err != nil {
		return nil, err
	}
	return s.applyChange(ctx, &pb.ChangeAccess{GiveUpAdmin: req.GiveUpAdmin, Change: &pb.ChangeAccess_Policy{Policy: req.Policy}}, req.DryRun)
}

// SetRole changes a role assignment on a queue.
func (s *accessService) SetRole(ctx context.Context, req *pb.SetRoleRequest) (*pb.AccessChanges, error) {
	if req.GetChange() == nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the request contains no changes").At("change", 0)
	}
	return s.applyChange(ctx, &pb.ChangeAccess{GiveUpAdmin: req.GiveUpAdmin, Change: &pb.ChangeAccess_Role{Role: req.Change}}, false)
}

// CloseAccess revokes the access of certificates that have no user record.
func (s *accessService) CloseAccess(ctx context.Context, req *pb.CloseAccessRequest) (*pb.AccessChanges, error) {
	return s.applyChange(ctx, &pb.ChangeAccess{Change: &pb.ChangeAccess_Close{Close: true}}, req.GetDryRun())
}

// GetAccess returns the current access policy.
func (s *accessService) GetAccess(ctx context.Context, _ *pb.GetAccessRequest) (*pb.AccessPolicy, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	if policy := st.AccessPolicy(); policy != nil {
		return policy, nil
	}
	return &pb.AccessPolicy{}, nil
}

// GiveJob transfers ownership of a job to another user.
func (s *accessService) GiveJob(ctx context.Context, req *pb.GiveJobRequest) (*pb.GiveJobResponse, error) {
	st, err := s.b.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	job, err := auth.FindAuthorizedJob(ctx, st, req.GetJobId(), access.ManageJobs)
	if err != nil {
		return nil, err
	}
	if err := cmp.Or(checkOwnAccountNotGiven(ctx, st, job), authorizeUnconfinedMounts(auth.FromContext(ctx), job)); err != nil {
		return nil, err
	}
	index, err := commitAccessCommands(ctx, s.b, append(backfillUserCommands(ctx), &pb.Command{Op: &pb.Command_GiveJob{GiveJob: &pb.GiveJob{JobId: job.Id, Person: req.GetPerson(), User: requestingUserID(ctx)}}}))
	if err != nil {
		return nil, err
	}
	if st, err = s.b.ConsistentState(ctx); err != nil {
		return nil, err
	}
	owner := st.Job(job.Id).GetUser()
	return &pb.GiveJobResponse{JobId: job.Id, Index: index, Name: cmp.Or(st.User(owner).GetName(), owner)}, nil
}

// checkOwnAccountNotGiven rejects the transfer of a job that runs as its owner's own Unix account.
// The job could not restart under a new owner.
func checkOwnAccountNotGiven(ctx context.Context, st *state.State, job *pb.Job) error {
	account := auth.FromContext(ctx).AccessTable().Actor(job.User, nil).Account
	if account == "" || state.RulesForQueue(st, state.JobQueue(job.Spec)).Account != "" ||
		!slices.ContainsFunc(job.Spec.Roles, func(r *pb.RoleSpec) bool { return r.User == account }) {
		return nil
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "cannot change the owner of job %s, because the job runs as the current owner's Unix account %s", job.Id, account).
		Hint("stop the job, and ask the new owner to resubmit it").At("job_id", 0)
}
