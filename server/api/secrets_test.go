package api

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/fsm"
	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/server/keyring"
	"llmos/transport"
)

// fakeSecretsBackend is a single-server backend that applies commands directly to a state machine.
type fakeSecretsBackend struct {
	t    *testing.T
	f    *fsm.FSM
	keys *keyring.Manager
	log  bytes.Buffer // the serialized form of every Raft log entry
	race func()       // if set, runs once before the next entry is applied
	book *auth.Authorizer
}

func newFakeSecretsBackend(t *testing.T) *fakeSecretsBackend {
	keys, err := keyring.GenerateClusterKeys("c-0123456789ab", bytes.Repeat([]byte{7}, 32))
	if err != nil {
		t.Fatal(err)
	}
	c := &fakeSecretsBackend{t: t, f: fsm.New(), keys: keys}
	c.mustApply(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-1", StateVersion: fsm.StateVersion}}}},
		&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "vision", Weight: 1}, {Name: "language", Weight: 1}}}}})
	c.book = auth.NewAuthorizer(c)
	for _, change := range []*pb.ChangeAccess{
		{Change: &pb.ChangeAccess_Meet{Meet: "u-root"}},
		{User: "u-root", Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{Name: "ann", Role: pb.AccessRole_ACCESS_ROLE_MEMBER, Queue: "vision", Token: newUserJoinToken("t-ann")}}},
		{User: "u-root", Change: &pb.ChangeAccess_Admit{Admit: &pb.AdmitPerson{Name: "eve", Role: pb.AccessRole_ACCESS_ROLE_VIEWER, Queue: "vision", Token: newUserJoinToken("t-eve")}}},
	} {
		c.mustApply(&pb.Command{Op: &pb.Command_ChangeAccess{ChangeAccess: change}})
	}
	for _, name := range []string{"ann", "eve"} {
		c.mustApply(&pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: "t-" + name, SecretSha256: make([]byte, 32), Role: pb.MemberRole_MEMBER_ROLE_USER, MemberId: "u-" + name}}})
	}
	return c
}

func newUserJoinToken(id string) *pb.JoinToken {
	return &pb.JoinToken{Id: id, SecretSha256: make([]byte, 32), Role: pb.MemberRole_MEMBER_ROLE_USER, ExpiresMs: 1 << 50}
}

func (b *fakeSecretsBackend) LocalState() *state.State { return b.f.State() }
func (b *fakeSecretsBackend) ConsistentState(context.Context) (*state.State, error) {
	return b.f.State(), nil
}
func (b *fakeSecretsBackend) ServerID() string                       { return "s-1" }
func (b *fakeSecretsBackend) KeyManager() *keyring.Manager           { return b.keys }
func (b *fakeSecretsBackend) Now() time.Time                         { return time.UnixMilli(1000) }
func (b *fakeSecretsBackend) Leader() (id, addr string, isSelf bool) { return "s-1", "", true }

func (b *fakeSecretsBackend) Propose(_ context.Context, cmds ...*pb.Command) ([]*pb.Result, error) {
	if race := b.race; race != nil {
		b.race = nil
		race()
	}
	entry := &pb.Entry{TimeMs: 1000, Commands: cmds}
	fmt.Fprint(&b.log, entry.String())
	return b.f.Apply(b.f.State().Index()+1, entry), nil
}

func (b *fakeSecretsBackend) mustApply(cmds ...*pb.Command) {
	b.t.Helper()
	results, _ := b.Propose(context.Background(), cmds...)
	for _, r := range results {
		if r.Fault != nil || len(r.Gangs) > 0 && r.Gangs[0].Fault != nil {
			b.t.Fatalf("the state machine rejected a setup command: %v", r)
		}
	}
}

// contextAs returns the context of a call that is authenticated as the given member.
func (b *fakeSecretsBackend) contextAs(member string) context.Context {
	principal, err := b.book.Authenticate(transport.Identity{ClusterID: "c-1", Role: pb.MemberRole_MEMBER_ROLE_USER, MemberID: member}, nil)
	if err != nil {
		b.t.Fatal(err)
	}
	return auth.NewContext(context.Background(), principal)
}

const secretValue = "hf_0123456789abcdef"

// TestSecretAccessFollowsQueueRoles checks that members can set the secrets of their queue, that
// viewers see only the names, and that other users see nothing.
func TestSecretAccessFollowsQueueRoles(t *testing.T) {
	c := newFakeSecretsBackend(t)
	s := &secretService{server: c}
	for _, try := range []struct{ who, queue, name, value, want string }{
		{"u-ann", "vision", "hf-token", secretValue, ""},
		{"u-ann", "", "wandb", secretValue, ""}, // The queue defaults to the user's own queue.
		{"u-root", "language", "hf-token", secretValue, ""},
		{"u-root", "/", "hf-token", secretValue, ""},
		{"u-ann", "language", "hf-token", secretValue, "ann is not allowed to set secrets: this requires the role member in queue language"},
		{"u-ann", "/", "hf-token", secretValue, "ann is not allowed to set secrets: this requires the role member in the whole cluster"},
		{"u-eve", "vision", "hf-token", secretValue, "eve is not allowed to set secrets: this requires the role member in queue vision"},
		{"u-ann", "vision", "hf token", secretValue, `invalid secret name "vision/hf token"`},
		{"u-ann", "vision", "hf-token", "", "the secret's value is empty"},
		{"u-ann", "vision", "hf-token", strings.Repeat("x", limits.SecretBytes), ""},
		{"u-ann", "vision", "hf-token", strings.Repeat("x", limits.SecretBytes+1), "the secret's value is 65537 bytes long; the limit is 65536 bytes"},
		{"u-root", "nowhere", "hf-token", secretValue, `there is no queue "nowhere"`},
	} {
		_, err := s.SetSecret(c.contextAs(try.who), &pb.SetSecretRequest{Queue: try.queue, Name: try.name, Value: []byte(try.value)})
		if got := fault.From(err); err != nil && got.Fault.Message != try.want || (err == nil) != (try.want == "") {
			t.Errorf("SetSecret() by %s for %s/%s returned %v, want the error %q", try.who, try.queue, try.name, err, try.want)
		}
	}
	if strings.Contains(c.log.String(), secretValue) {
		t.Error("the server log contains the secret's value, want it left out")
	}
	for who, want := range map[string]string{"u-root": "/hf-token.1 language/hf-token.1 vision/hf-token.2 vision/wandb.1", "u-eve": "vision/hf-token.2 vision/wandb.1"} {
		resp, err := s.ListSecrets(c.contextAs(who), &pb.ListSecretsRequest{})
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, k := range resp.Secrets {
			got = append(got, fmt.Sprintf("%s/%s.%d", strings.TrimSuffix(k.Queue, "/"), k.Name, k.Version))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("ListSecrets() as %s = %v, want %s", who, got, want)
		}
	}
	if _, err := s.RemoveSecret(c.contextAs("u-eve"), &pb.RemoveSecretRequest{Queue: "vision", Name: "wandb"}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("RemoveSecret() as a viewer returned %v, want a permission error", err)
	}
	if _, err := s.RemoveSecret(c.contextAs("u-ann"), &pb.RemoveSecretRequest{Queue: "vision", Name: "wandb"}); err != nil || c.LocalState().Secret("vision", "wandb") != nil {
		t.Errorf("RemoveSecret() as a member returned %v, want the secret removed", err)
	}
}

// TestConcurrentSecretWriteRetriesWithNextVersion checks that the call that loses the race encrypts
// its value again under the next version.
func TestConcurrentSecretWriteRetriesWithNextVersion(t *testing.T) {
	c := newFakeSecretsBackend(t)
	s := &secretService{server: c}
	set := func(value string) *pb.SetSecretResponse {
		resp, err := s.SetSecret(c.contextAs("u-ann"), &pb.SetSecretRequest{Queue: "vision", Name: "hf-token", Value: []byte(value)})
		if err != nil {
			t.Fatal(err)
		}
		return resp
	}
	c.race = func() { set("first") }
	if resp := set("second"); resp.Version != 2 {
		t.Errorf("the second SetSecret() returned version %d, want 2", resp.Version)
	}
	if got, err := c.keys.DecryptSecret(c.LocalState().Secret("vision", "hf-token").Sealed, secretAssociatedData(c.LocalState().Secret("vision", "hf-token"))); err != nil || string(got) != "second" {
		t.Errorf("the stored secret decrypts to %q, %v; want \"second\"", got, err)
	}
}

// TestSecretsAreSentOnlyToNodeRunningTask checks that a node gets a task's secrets only with the
// right task ID and epoch, and only while the task should run. It also checks that an encrypted
// value cannot be decrypted as a secret of another queue.
func TestSecretsAreSentOnlyToNodeRunningTask(t *testing.T) {
	c := newFakeSecretsBackend(t)
	s := &secretService{server: c}
	for _, queue := range []string{"vision", "/"} {
		if _, err := s.SetSecret(c.contextAs("u-root"), &pb.SetSecretRequest{Queue: queue, Name: "token-" + strings.Trim(queue, "/"), Value: []byte(secretValue + queue)}); err != nil {
			t.Fatal(err)
		}
	}
	uses := []*pb.SecretUse{{Name: "A", Secret: "token-vision", Env: true}, {Name: "B", Secret: "token-"}}
	spec := &pb.JobSpec{Name: "train", Queue: "vision", Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{{Name: "other", Count: 1, Command: []string{"x"}}, {Name: "worker", Count: 1, Command: []string{"x"}, Secrets: uses}}}
	c.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: "n-1", Name: "n-1", Addr: "n-1:1", CpuMilli: 4000, MemoryBytes: 1 << 30, PortMin: 20000, PortMax: 20009}}}},
		&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "u-ann"}}},
		&pb.Command{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{{JobId: "train-1", Epoch: 1, Tasks: []*pb.TaskPlacement{{NodeId: "n-1", Ports: []int32{20000}}, {NodeId: "n-1"}}}}}}})
	for _, ask := range []struct {
		node, task string
		epoch      uint64
		want       string
	}{
		{"n-1", "train-1.e1.r1", 1, "A=" + secretValue + "vision true, B=" + secretValue + "/ false"},
		{"n-1", "train-1.e1.r0", 1, ""},
		{"n-2", "train-1.e1.r1", 1, "node n-2 is not assigned to run task \"train-1.e1.r1\" in attempt 1"},
		{"n-1", "train-1.e1.r1", 2, "node n-1 is not assigned to run task \"train-1.e1.r1\" in attempt 2"},
		{"", "train-1.e1.r1", 1, "node  is not assigned to run task \"train-1.e1.r1\" in attempt 1"},
		{"n-1", "no-1.e1.r1", 1, "node n-1 is not assigned to run task \"no-1.e1.r1\" in attempt 1"},
	} {
		resp, err := s.decryptTaskSecrets(c.LocalState(), ask.node, &pb.GetSecretsRequest{TaskId: ask.task, Epoch: ask.epoch})
		var got []string
		for _, v := range resp.GetValues() {
			got = append(got, fmt.Sprintf("%s=%s %v", v.Name, v.Value, v.Env))
		}
		if err != nil {
			got = []string{fault.From(err).Fault.Message}
		}
		if strings.Join(got, ", ") != ask.want {
			t.Errorf("request %+v returned the secrets %q, want %q", ask, got, ask.want)
		}
	}
	if list, err := s.ListSecrets(c.contextAs("u-ann"), &pb.ListSecretsRequest{}); err != nil || len(list.Secrets) != 1 || strings.Join(list.Secrets[0].UsedBy, " ") != "train-1" {
		t.Errorf("ListSecrets() as ann = %v, %v; want 1 secret that train-1 uses", list, err)
	}
	sealed := c.LocalState().Secret("vision", "token-vision")
	moved := &pb.Secret{Queue: "language", Name: sealed.Name, Version: sealed.Version}
	if _, err := c.keys.DecryptSecret(sealed.Sealed, secretAssociatedData(moved)); err == nil {
		t.Error("DecryptSecret() succeeded for a secret moved to another queue, want an error")
	}
	c.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: "train-1"}}})
	if _, err := s.decryptTaskSecrets(c.LocalState(), "n-1", &pb.GetSecretsRequest{TaskId: "train-1.e1.r1", Epoch: 1}); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
		t.Errorf("decryptTaskSecrets() for a stopping task returned %v, want a permission error", err)
	}
}

func TestRegistryLoginsAreValidated(t *testing.T) {
	c := newFakeSecretsBackend(t)
	s := &secretService{server: c}
	const valid = `{"auths": {"r.example": {"auth": "YTpi"}}}`
	for _, test := range []struct{ queue, value, want string }{
		{"vision", valid, ""},
		{"vision", "\xef\xbb\xbf" + valid + "\r\n", ""},
		{"vision", "hunter2", "the value of secret registry-auth is not a valid config.json of Docker"},
		{"vision", `{"auths": {"r.example": {}}, "credsStore": "desktop"}`, "llmos does not run credential helpers"},
		{PersonalQueue, valid, "registry logins belong to a queue"},
	} {
		req := &pb.SetSecretRequest{Queue: test.queue, Name: "registry-auth", Value: []byte(test.value)}
		_, err := s.SetSecret(c.contextAs("u-ann"), req)
		if (err == nil) != (test.want == "") || !strings.Contains(fmt.Sprint(err), test.want) {
			t.Errorf("SetSecret(%q) = %v, want an error with %q", test.value, err, test.want)
		}
	}
	_, err := decryptSecret(c.KeyManager(), c.LocalState().Secret("vision", "registry-auth"))
	if !strings.Contains(fmt.Sprint(err), "only for pulling images") {
		t.Errorf("decryptSecret() of the logins = %v, want a refusal", err)
	}
}
