package agent

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"llmos/agent/exec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// fakeSecretServer is a fake secrets server. It fails the first calls as if the cluster had no
// leader, and then returns its secrets.
type fakeSecretServer struct {
	pb.UnimplementedSecretKeeperServer
	leaderlessCalls int // number of remaining calls that find no leader
	err             error
	requests        []*pb.GetSecretsRequest
}

func (k *fakeSecretServer) GetSecrets(_ context.Context, req *pb.GetSecretsRequest) (*pb.GetSecretsResponse, error) {
	k.requests = append(k.requests, req)
	if len(k.requests) <= k.leaderlessCalls {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "server s-1 is not the leader")
	}
	return &pb.GetSecretsResponse{Values: []*pb.SecretValue{{Name: "TOKEN", Value: []byte("hf_0123456789"), Env: true}}}, k.err
}

func startSecretServer(t *testing.T, k *fakeSecretServer) *secretProvider {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	pb.RegisterSecretKeeperServer(s, k)
	go func() { _ = s.Serve(l) }()
	t.Cleanup(s.Stop)
	return &secretProvider{nodeID: "n-" + strings.ToLower(t.Name()), tasksDir: t.TempDir(), log: slog.New(slog.DiscardHandler), servers: func() []string { return []string{l.Addr().String()} },
		dial: func(addr string) (*grpc.ClientConn, error) {
			return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
		}}
}

func taskWithSecrets(secrets ...*pb.SecretUse) *pb.Assignment {
	return &pb.Assignment{Task: &pb.Task{Id: "a-1.e2.r0", Epoch: 2}, Role: &pb.RoleSpec{Secrets: secrets}}
}

// TestSecretInjectionWaitsForRaftLeader checks that injectSecrets reports a wait reason while there
// is no leader and clears it afterwards. The task must find the secret's file through an
// environment variable.
func TestSecretInjectionWaitsForRaftLeader(t *testing.T) {
	k := &fakeSecretServer{leaderlessCalls: 2}
	c := startSecretServer(t, k)
	var progress []string
	spec := exec.Spec{}
	if err := c.injectSecrets(t.Context(), taskWithSecrets(&pb.SecretUse{Name: "TOKEN"}), &spec, func(reason string) { progress = append(progress, reason) }); err != nil {
		t.Fatal(err)
	}
	defer spec.Secrets.Remove()
	const reason = "waiting for a server to provide the task's secrets: server s-1 is not the leader"
	if strings.Join(progress, "|") != reason+"|"+reason+"|" || len(k.requests) != 3 || k.requests[2].TaskId != "a-1.e2.r0" || k.requests[2].Epoch != 2 {
		t.Errorf("injectSecrets() reported %q and sent %v, want two wait reasons, an empty reason and 3 requests for a-1.e2.r0", progress, k.requests)
	}
	text, err := os.ReadFile(filepath.Join(spec.Secrets.Dir, "TOKEN"))
	if err != nil || string(text) != "hf_0123456789" || strings.Join(spec.Env, " ") != "LLMOS_SECRETS="+spec.Secrets.Dir || len(spec.OwnedPaths) != 2 {
		t.Errorf("the secret file contains %q (error %v) with the spec %+v, want the secret's value, LLMOS_SECRETS and 2 owned paths", text, err, spec)
	}
	c.removeStaleSecrets() // The task has no directory, so its secrets are stale.
	if _, err := os.Stat(spec.Secrets.Dir); !os.IsNotExist(err) {
		t.Errorf("Stat() of the secrets directory after removeStaleSecrets() = %v, want it removed", err)
	}
}

// TestSecretFetchEndsOnFatalErrorOrCancel checks that a deleted secret fails the task
// without retries, and that stopping the task ends the wait.
func TestSecretFetchEndsOnFatalErrorOrCancel(t *testing.T) {
	k := &fakeSecretServer{err: fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "secret hf-token of queue vision was removed")}
	c := startSecretServer(t, k)
	spec := exec.Spec{}
	if err := c.injectSecrets(t.Context(), taskWithSecrets(&pb.SecretUse{Name: "TOKEN"}), &spec, func(string) {}); err == nil || err.Error() != "secret hf-token of queue vision was removed" || len(k.requests) != 1 {
		t.Errorf("injectSecrets() sent %d requests and returned %v, want 1 request and the error that the secret was removed", len(k.requests), err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	c.servers = func() []string { return nil }
	if err := c.injectSecrets(ctx, taskWithSecrets(&pb.SecretUse{Name: "TOKEN"}), &spec, func(string) { cancel() }); err != context.Canceled {
		t.Errorf("injectSecrets() after cancellation = %v, want context.Canceled", err)
	}
	if err := (*secretProvider)(nil).injectSecrets(t.Context(), taskWithSecrets(), &spec, nil); err != nil || len(spec.Env) > 0 { // A task without secrets makes no request.
		t.Errorf("injectSecrets() without secrets = %v with the environment %v, want nil and no variables", err, spec.Env)
	}
}
