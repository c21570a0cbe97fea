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

// keeper is a fake secrets server. It fails the first calls as if the cluster had no leader, and
// then returns its secrets.
type keeper struct {
	pb.UnimplementedSecretKeeperServer
	away    int // number of remaining calls that find no leader
	refusal error
	asked   []*pb.GetSecretsRequest
}

func (k *keeper) GetSecrets(_ context.Context, req *pb.GetSecretsRequest) (*pb.GetSecretsResponse, error) {
	k.asked = append(k.asked, req)
	if len(k.asked) <= k.away {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_LEADER, "server s-1 is not the leader")
	}
	return &pb.GetSecretsResponse{Values: []*pb.SecretValue{{Name: "TOKEN", Value: []byte("hf_0123456789"), Env: true}}}, k.refusal
}

func serve(t *testing.T, k *keeper) *secretProvider {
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

func assignment(secrets ...*pb.SecretUse) *pb.Assignment {
	return &pb.Assignment{Task: &pb.Task{Id: "a-1.e2.r0", Epoch: 2}, Role: &pb.RoleSpec{Secrets: secrets}}
}

// TestSecretInjectionWaitsForRaftLeader checks that injectSecrets reports a wait reason while there is no
// leader and clears it afterwards. The task must find the secret's file through an environment
// variable.
func TestSecretInjectionWaitsForRaftLeader(t *testing.T) {
	k := &keeper{away: 2}
	c := serve(t, k)
	var progress []string
	spec := exec.Spec{}
	if err := c.injectSecrets(t.Context(), assignment(&pb.SecretUse{Name: "TOKEN"}), &spec, func(reason string) { progress = append(progress, reason) }); err != nil {
		t.Fatal(err)
	}
	defer spec.Secrets.Remove()
	const reason = "waiting for a server to provide the task's secrets: server s-1 is not the leader"
	if strings.Join(progress, "|") != reason+"|"+reason+"|" || len(k.asked) != 3 || k.asked[2].TaskId != "a-1.e2.r0" || k.asked[2].Epoch != 2 {
		t.Errorf("said %q, asked %v", progress, k.asked)
	}
	text, err := os.ReadFile(filepath.Join(spec.Secrets.Dir, "TOKEN"))
	if err != nil || string(text) != "hf_0123456789" || strings.Join(spec.Env, " ") != "LLMOS_SECRETS="+spec.Secrets.Dir || len(spec.OwnedPaths) != 2 {
		t.Errorf("%q, %v, in %+v", text, err, spec)
	}
	c.removeStaleSecrets() // The task has no directory, so its secrets are stale.
	if _, err := os.Stat(spec.Secrets.Dir); !os.IsNotExist(err) {
		t.Errorf("what a task has left is there: %v", err)
	}
}

// TestSecretFetchEndsOnFatalErrorOrCancel checks that a deleted secret fails the task
// without retries, and that stopping the task ends the wait.
func TestSecretFetchEndsOnFatalErrorOrCancel(t *testing.T) {
	k := &keeper{refusal: fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "secret hf-token of queue vision was removed")}
	c := serve(t, k)
	spec := exec.Spec{}
	if err := c.injectSecrets(t.Context(), assignment(&pb.SecretUse{Name: "TOKEN"}), &spec, func(string) {}); err == nil || err.Error() != "secret hf-token of queue vision was removed" || len(k.asked) != 1 {
		t.Errorf("asked %d times: %v", len(k.asked), err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	c.servers = func() []string { return nil }
	if err := c.injectSecrets(ctx, assignment(&pb.SecretUse{Name: "TOKEN"}), &spec, func(string) { cancel() }); err != context.Canceled {
		t.Errorf("the task was to stop: %v", err)
	}
	if err := (*secretProvider)(nil).injectSecrets(t.Context(), assignment(), &spec, nil); err != nil || len(spec.Env) > 0 { // A task without secrets makes no request.
		t.Errorf("%v, %v", err, spec.Env)
	}
}
