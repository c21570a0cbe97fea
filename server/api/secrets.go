package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"unicode/utf8"

	"google.golang.org/grpc"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
	"llmos/server/auth"
	"llmos/server/keyring"
)

// This file implements SecretService, with which users store secrets in a queue, and SecretKeeper,
// from which agents fetch the secrets of their tasks. A value is encrypted before it enters the
// Raft log, and is decrypted only for a node that runs a task or an import that uses it. No method
// returns a value to a user.
//
// Package access resolves a job's secret references and defines the stored record.

const (
	maxSetSecretAttempts = 3  // in case of concurrent updates to the same secret
	maxSecretUsersListed = 20 // jobs listed per secret
)

// PersonalQueue replaces the queue of a personal secret in requests and responses.
const PersonalQueue = "~"

// SecretsBackend is the interface through which the secret services use the server.
type SecretsBackend interface {
	auth.ProposingServer
	ConsistentState(ctx context.Context) (*state.State, error)
	Propose(ctx context.Context, cmds ...*pb.Command) ([]*pb.Result, error)
	// KeyManager returns the key manager that encrypts and decrypts secret values.
	KeyManager() *keyring.Manager
}

type secretService struct {
	pb.UnimplementedSecretServiceServer
	pb.UnimplementedSecretKeeperServer
	server SecretsBackend
}

// RegisterSecretServices registers SecretService and SecretKeeper with s. The gRPC server must use
// the interceptors returned by Interceptors.
func RegisterSecretServices(s grpc.ServiceRegistrar, server SecretsBackend) {
	v := &secretService{server: server}
	pb.RegisterSecretServiceServer(s, v)
	pb.RegisterSecretKeeperServer(s, v)
}

// secretAssociatedData returns the associated data that binds a ciphertext to its queue, name and
// version. An attacker who can modify the Raft log or a backup therefore cannot move the ciphertext
// to another secret.
func secretAssociatedData(k *pb.Secret) []byte {
	return fmt.Appendf(nil, "%s\x00%s\x00%d", k.Queue, k.Name, k.Version)
}

// SetSecret creates or replaces a secret. Running tasks keep the old value.
func (s *secretService) SetSecret(ctx context.Context, req *pb.SetSecretRequest) (*pb.SetSecretResponse, error) {
	queue, err := s.authorizeSecretQueue(ctx, req.GetQueue(), req.GetName())
	if err != nil {
		return nil, err
	}
	if n := len(req.GetValue()); n == 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the secret's value is empty").Hint("to read the value from a file, run: llmos secret set %s < FILE", secretArguments(queue, req.Name)).At("value", 0)
	} else if n > limits.SecretBytes {
		return nil, SecretTooLongError(int64(n))
	}
	caller := auth.FromContext(ctx)
	for try := 1; ; try++ {
		st, err := s.server.ConsistentState(ctx)
		if err != nil {
			return nil, err
		}
		old := st.Secret(queue, req.Name)
		set := &pb.Secret{Queue: queue, Name: req.Name, Version: old.GetVersion() + 1}
		if state.IsPersonalScope(queue) {
			set.Limit = caller.UserRecord().Limit()
		}
		value := req.Value
		if req.Name == registryauth.SecretName {
			if value, err = s.prepareRegistryLogins(req, old); err != nil {
				return nil, err
			}
		}
		if len(value) > limits.SecretBytes {
			return nil, SecretTooLongError(int64(len(value)))
		}
		if set.Sealed, err = s.server.KeyManager().EncryptSecret(value, secretAssociatedData(set)); err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot encrypt the secret: %w", err)
		}
		index, err := s.proposeSecretChange(ctx, &pb.ChangeSecrets{Set: set})
		if fault.Kind(err) == pb.ErrorKind_ERROR_KIND_CONFLICT && fault.From(err).Fault.Field == "version" && try < maxSetSecretAttempts {
			continue
		}
		if err != nil {
			return nil, err
		}
		resp := &pb.SetSecretResponse{Version: set.Version, Index: index}
		if old != nil && old.User != caller.UserID() {
			resp.ReplacedUser = cmp.Or(st.User(old.User).GetName(), old.User)
		}
		return resp, nil
	}
}

// SecretTooLongError returns the error for a secret value of n bytes that exceeds the limit. n is 0
// if the size is unknown.
func SecretTooLongError(n int64) *fault.Error {
	has := "too large"
	if n > 0 {
		has = fmt.Sprintf("%d bytes long", n)
	}
	return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the secret's value is %s; the limit is %d bytes", has, limits.SecretBytes).
		Hint("upload a large file with llmos data push, and pass the artifact to the job as an input").At("value", 0)
}

// authorizeSecretQueue validates a secret's name and checks that the caller may set secrets in
// queue. It returns queue, or the caller's default queue if queue is empty. For PersonalQueue, it
// returns the caller's personal scope.
func (s *secretService) authorizeSecretQueue(ctx context.Context, queue, name string) (string, error) {
	if len(queue) > limits.IDBytes || !utf8.ValidString(queue) || !access.IsValidSecretName(name) {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid secret name %.80q", access.SecretPath(queue, name)).
			Hint("use QUEUE/NAME, such as vision/hf-token; NAME consists of letters and digits, with . _ - allowed between them").At("name", 0)
	}
	principal := auth.FromContext(ctx)
	if queue == PersonalQueue {
		return state.PersonalScope(principal.UserID()), s.authorizePersonalSecret(ctx, name)
	}
	if state.IsPersonalScope(queue) {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no queue %.80q", queue).
			Hint("to change one of your personal secrets, use --personal NAME").At("queue", 0)
	}
	if queue == "" {
		queue = access.DefaultQueueFor(principal.UserRecord(), access.SetSecrets)
	}
	return queue, principal.RequirePermission(access.SetSecrets, queue, "")
}

// authorizePersonalSecret checks that the caller may set or remove the named personal secret. The
// method's policy has already checked that the caller is a member of some queue.
func (s *secretService) authorizePersonalSecret(ctx context.Context, name string) error {
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return err
	}
	caller := auth.FromContext(ctx)
	old := st.Secret(state.PersonalScope(caller.UserID()), name)
	if old != nil && !access.OwnsSecret(caller.UserID(), caller.UserRecord().Limit(), old) {
		return permissionDenied("personal secret %s was set with a login that has more rights than this login", name).
			Hint("use that login, or choose another name")
	}
	return nil
}

// secretArguments returns the command-line arguments that select a secret.
func secretArguments(queue, name string) string {
	if state.IsPersonalScope(queue) {
		return "--personal " + name
	}
	return access.SecretPath(queue, name)
}

func (s *secretService) proposeSecretChange(ctx context.Context, c *pb.ChangeSecrets) (index uint64, err error) {
	c.User = auth.FromContext(ctx).UserID()
	cmd := &pb.Command{Op: &pb.Command_ChangeSecrets{ChangeSecrets: c}}
	caller, _ := CallerFromContext(ctx)
	auth.SetCommandCaller(ctx, cmd, caller, s.server)
	results, err := s.server.Propose(ctx, cmd)
	if err != nil {
		return 0, err
	}
	return results[0].Index, fault.Of(results[0].GetFault())
}

// RemoveSecret deletes a secret. Running tasks keep the value. Tasks that start later fail with an
// error that names the secret.
func (s *secretService) RemoveSecret(ctx context.Context, req *pb.RemoveSecretRequest) (*pb.RemoveSecretResponse, error) {
	queue, err := s.authorizeSecretQueue(ctx, req.GetQueue(), req.GetName())
	if err != nil {
		return nil, err
	}
	index, err := s.proposeSecretChange(ctx, &pb.ChangeSecrets{RemoveQueue: queue, RemoveName: req.Name})
	if err != nil {
		return nil, err
	}
	return &pb.RemoveSecretResponse{Index: index}, nil
}

// ListSecrets returns the secrets visible to the caller, without values. Each entry lists the
// visible jobs that use the secret.
func (s *secretService) ListSecrets(ctx context.Context, req *pb.ListSecretsRequest) (*pb.ListSecretsResponse, error) {
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	used, principal, resp := jobsUsingSecrets(ctx, st), auth.FromContext(ctx), &pb.ListSecretsResponse{}
	for k := range st.Secrets() {
		queue := k.Queue
		isVisible := principal.IsAllowed(access.ViewJobs, queue, "")
		if state.IsPersonalScope(queue) {
			queue = PersonalQueue
			isVisible = access.OwnsSecret(principal.UserID(), principal.UserRecord().Limit(), k)
		}
		if !isVisible || req.GetQueue() != "" && req.Queue != access.RootQueue && !state.IsQueueWithin(queue, req.Queue) {
			continue
		}
		resp.Secrets = append(resp.Secrets, &pb.SecretView{Queue: queue, Name: k.Name, Version: k.Version, SetMs: k.SetMs, UsedBy: used[k],
			User: cmp.Or(st.User(k.User).GetName(), k.User)})
	}
	return resp, nil
}

// jobsUsingSecrets maps each secret to the IDs of the unfinished jobs that use it and are visible
// to the caller. An array is listed once, not per array job.
func jobsUsingSecrets(ctx context.Context, st *state.State) map[*pb.Secret][]string {
	used, canSee := map[*pb.Secret][]string{}, auth.JobVisibilityFilter(ctx)
	for job := range st.UnfinishedJobs() {
		if job.Parent != "" || !canSee(job) {
			continue
		}
		seen := map[*pb.Secret]bool{nil: true}
		for _, role := range job.Spec.GetRoles() {
			for _, use := range role.Secrets {
				if k := access.FindJobSecret(st, job, use.Secret); !seen[k] && len(used[k]) < maxSecretUsersListed {
					seen[k], used[k] = true, append(used[k], job.Id)
				}
			}
		}
	}
	return used
}

// GetSecrets returns the values of a task's secrets. Only the agent of the node that runs the task
// may read them.
func (s *secretService) GetSecrets(ctx context.Context, req *pb.GetSecretsRequest) (*pb.GetSecretsResponse, error) {
	st, err := s.server.ConsistentState(ctx)
	if err != nil {
		return nil, err
	}
	caller, _ := CallerFromContext(ctx)
	return s.decryptTaskSecrets(st, caller.MemberID, req)
}

func (s *secretService) decryptTaskSecrets(st *state.State, node string, req *pb.GetSecretsRequest) (*pb.GetSecretsResponse, error) {
	task := st.Task(req.GetTaskId())
	if task == nil || node == "" || task.NodeId != node || task.Epoch != req.Epoch || !state.IsTaskLive(task.State) || task.Desired != pb.TaskDesired_TASK_DESIRED_RUN {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "node %s is not assigned to run task %.200q in attempt %d", node, req.GetTaskId(), req.GetEpoch())
	}
	job, resp := st.Job(task.JobId), &pb.GetSecretsResponse{}
	if job.GetSpec().GetSlurm() != nil && task.Rank == 0 {
		var err error
		if resp.Values, err = slurmTaskFiles(st, s.server.KeyManager(), job); err != nil {
			return nil, err
		}
	}
	if logins := access.FindRegistryLogins(st, job, task.Role); logins != nil {
		var err error
		if resp.RegistryLogins, err = unsealSecret(s.server.KeyManager(), logins); err != nil {
			return nil, err
		}
	}
	for _, role := range job.GetSpec().GetRoles() {
		if role.Name != task.Role {
			continue
		}
		for _, use := range role.Secrets {
			k := access.FindJobSecret(st, job, use.Secret)
			if k == nil && slices.Contains(job.PersonalSecrets, use.Secret) {
				return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "personal secret %s was removed, or is no longer available to this job", use.Secret).
					Hint("to create the secret again, run: llmos secret set --personal %s < FILE", use.Secret)
			}
			if k == nil {
				return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "secret %s of queue %s was removed", use.Secret, state.JobQueue(job.Spec)).
					Hint("to create the secret again, run: llmos secret set %s < FILE", access.SecretPath(state.JobQueue(job.Spec), use.Secret))
			}
			value, err := decryptSecret(s.server.KeyManager(), k)
			if err != nil {
				return nil, err
			}
			resp.Values = append(resp.Values, &pb.SecretValue{Name: use.Name, Value: value, Env: use.Env, Hide: !use.Show})
		}
	}
	return resp, nil
}

// decryptSecret returns a value for a user's program, or for a server that a user has chosen.
func decryptSecret(keys *keyring.Manager, k *pb.Secret) ([]byte, error) {
	if k.Name == registryauth.SecretName {
		return nil, permissionDenied("secret %s is only for pulling images", access.SecretPath(k.Queue, k.Name)).
			Hint("store the value under another name too")
	}
	return unsealSecret(keys, k)
}

func unsealSecret(keys *keyring.Manager, k *pb.Secret) ([]byte, error) {
	value, err := keys.DecryptSecret(k.Sealed, secretAssociatedData(k))
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot decrypt secret %s: %w", access.SecretPath(k.Queue, k.Name), err).
			Hint("to set the secret again, run: llmos secret set %s < FILE", secretArguments(k.Queue, k.Name))
	}
	return value, nil
}
