package agent

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"

	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/registryauth"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

const (
	secretsRequestTimeout = 10 * time.Second // timeout for a request to one server
	minSecretsRetryDelay  = 100 * time.Millisecond
	maxSecretsRetryDelay  = 5 * time.Second
	secretsEnvVar         = "LLMOS_SECRETS" // gives the task the path of its secrets directory
)

// secretProvider fetches a task's secrets from the servers before the task starts and writes them
// to a tmpfs for the shim. Secrets are never part of the journal or an assignment, so a restarted
// agent fetches them again. All fields must be set before use.
type secretProvider struct {
	nodeID   string
	tasksDir string
	servers  func() []string // returns the server addresses, leader first
	dial     func(addr string) (*grpc.ClientConn, error)
	log      *slog.Logger
}

// removeStaleSecrets removes the secrets of tasks that ended while the agent was down.
func (p *secretProvider) removeStaleSecrets() {
	memory, err := exec.EnsureSecretsRoot(exec.TmpfsCandidates()...)
	if err != nil {
		return // without a tmpfs there are no secrets to remove
	}
	exec.RemoveUnusedSecrets(memory, p.nodeID, func(task string) bool {
		dir := filepath.Join(p.tasksDir, task)
		// Another task may have inherited the processes.
		if _, err := os.Stat(dir + exec.ReusedDirSuffix); err == nil {
			dir += exec.ReusedDirSuffix
		}
		_, err := os.Stat(dir)
		return err == nil && !exec.HasExited(dir)
	})
}

// injectSecrets writes the task's secrets to a tmpfs and adds their location to spec. While no
// server is available, it calls reportWaiting and retries until ctx is canceled.
func (p *secretProvider) injectSecrets(ctx context.Context, a *pb.Assignment, spec *exec.Spec, reportWaiting func(string)) error {
	hasOwnSecrets := len(a.GetRole().GetSecrets()) > 0 || a.GetSlurm() && a.GetTask().GetRank() == 0
	if !hasOwnSecrets && !a.GetHasRegistryLogins() {
		return nil
	}
	memory, err := exec.EnsureSecretsRoot(exec.TmpfsCandidates()...)
	if err != nil {
		return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot store the task's secrets: %w", err))
	}
	values, err := p.fetchWithRetry(ctx, &pb.GetSecretsRequest{TaskId: a.GetTask().GetId(), Epoch: a.GetTask().GetEpoch()}, reportWaiting)
	if err != nil {
		return err
	}
	if spec.Secrets, err = exec.WriteSecrets(memory, p.nodeID, a.GetTask().GetId(), values); err != nil {
		return starterror.Wrap(starterror.Node, false, fmt.Errorf("cannot write the task's secrets to memory: %w", err))
	}
	if hasOwnSecrets {
		spec.Env = append(spec.Env, secretsEnvVar+"="+spec.Secrets.Dir)
		spec.OwnedPaths = append(spec.OwnedPaths, spec.Secrets.Paths()...)
	}
	if i := slices.IndexFunc(values, func(v exec.Secret) bool { return v.Name == exec.RegistryLoginsName }); i >= 0 {
		spec.Registry.Logins, _ = registryauth.Parse(values[i].Value) // the shim reports an invalid value
	}
	return nil
}

// fetchWithRetry requests secrets from each server in turn, with backoff, until it gets a response
// or a permanent error.
func (p *secretProvider) fetchWithRetry(ctx context.Context, req *pb.GetSecretsRequest, reportWaiting func(string)) ([]exec.Secret, error) {
	defer reportWaiting("")
	retry := backoff.New(minSecretsRetryDelay, maxSecretsRetryDelay)
	for {
		err := error(fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no server address is known"))
		for _, addr := range p.servers() {
			var resp *pb.GetSecretsResponse
			if resp, err = p.fetchFromServer(ctx, addr, req); err == nil {
				return secretsFromResponse(resp), nil
			}
			if err = fault.Crossed(err, false); !isRetryableError(err) {
				return nil, err
			}
		}
		p.log.Debug("failed to fetch the task's secrets; retrying", "task", req.TaskId, "error", err)
		reportWaiting("waiting for a server to provide the task's secrets: " + fault.From(err).Fault.Message)
		if err := ctxtime.Sleep(ctx, retry.Next()); err != nil {
			return nil, err
		}
	}
}

func (p *secretProvider) fetchFromServer(ctx context.Context, addr string, req *pb.GetSecretsRequest) (*pb.GetSecretsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, secretsRequestTimeout)
	defer cancel()
	conn, err := p.dial(addr)
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "dial %s: %w", addr, err)
	}
	defer conn.Close()
	return pb.NewSecretKeeperClient(conn).GetSecrets(ctx, req)
}

// isRetryableError reports whether err is transient.
func isRetryableError(err error) bool {
	switch fault.Kind(err) {
	case pb.ErrorKind_ERROR_KIND_UNAVAILABLE, pb.ErrorKind_ERROR_KIND_NOT_LEADER, pb.ErrorKind_ERROR_KIND_TIMEOUT:
		return true
	}
	return false
}

func secretsFromResponse(resp *pb.GetSecretsResponse) (values []exec.Secret) {
	for _, v := range resp.GetValues() {
		values = append(values, exec.Secret{Name: v.Name, Value: v.Value, Env: v.Env, Redact: v.Hide})
	}
	if logins := resp.GetRegistryLogins(); logins != nil {
		values = append(values, exec.Secret{Name: exec.RegistryLoginsName, Value: logins})
	}
	return values
}
