package api

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/auth"
	"llmos/transport"
)

const (
	denied   = pb.ErrorKind_ERROR_KIND_DENIED
	notFound = pb.ErrorKind_ERROR_KIND_NOT_FOUND
	conflict = pb.ErrorKind_ERROR_KIND_CONFLICT
	invalid  = pb.ErrorKind_ERROR_KIND_INVALID

	viewerRole   = pb.AccessRole_ACCESS_ROLE_VIEWER
	memberRole   = pb.AccessRole_ACCESS_ROLE_MEMBER
	operatorRole = pb.AccessRole_ACCESS_ROLE_OPERATOR
)

// teamCluster is a fake cluster with access control enabled and the two team queues red and blue.
// Each user's member ID is u-NAME.
type teamCluster struct {
	*fakeCluster
	backend *fakeBackend
	ctx     context.Context
	logins  int
}

var teamUsers = []testUser{
	{name: "admin", role: "admin", queue: "/"}, {name: "nina", role: "operator", queue: "/"},
	{name: "olga", role: "operator", queue: "red"}, {name: "rita", role: "member", queue: "red"},
	{name: "ralf", role: "member", queue: "red"}, {name: "vera", role: "viewer", queue: "red"},
	{name: "oscar", role: "operator", queue: "blue"}, {name: "bea", role: "member", queue: "blue"},
}

func newTeamCluster(t *testing.T) *teamCluster {
	r := newFakeCluster(t)
	c := &teamCluster{fakeCluster: r, backend: r.startServer("s-000000000001"), ctx: testContext(t)}
	r.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "red", Weight: 1}, {Name: "blue", Weight: 1}}}}})
	r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: "n-1", Name: "gpu-1", Addr: "127.0.0.1:1", BootId: "boot",
		CpuMilli: 64000, MemoryBytes: 64 << 30, PortMin: 20000, PortMax: 20099, TaskUser: "train"}}}})
	for _, user := range teamUsers {
		r.registerUser(user)
	}
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Close{Close: true}}))
	return c
}

func (t *teamCluster) dialAsUser(user string) *grpc.ClientConn {
	return t.dialAs(t.backend, roleUser, "u-"+user)
}

func (t *teamCluster) clusterClient(user string) pb.ClusterServiceClient {
	return pb.NewClusterServiceClient(t.dialAsUser(user))
}

func (t *teamCluster) accessClient(user string) pb.AccessServiceClient {
	return pb.NewAccessServiceClient(t.dialAsUser(user))
}

// mustSucceed fails the test if the last of a call's results is an error.
func (t *teamCluster) mustSucceed(_ any, err error) {
	t.t.Helper()
	if err != nil {
		t.t.Fatal(err)
	}
}

// wantError fails the test unless err has the given kind and contains text.
func (t *teamCluster) wantError(err error, kind pb.ErrorKind, text string) {
	t.t.Helper()
	if fault.Kind(err) != kind || !strings.Contains(err.Error(), text) {
		t.t.Errorf("the call returned %v, want an error of kind %v that contains %q", err, kind, text)
	}
}

func teamJobSpec(name, queue string) *pb.JobSpec {
	spec := simpleSpec(name, 1)
	spec.Queue = queue
	return spec
}

func teamServiceSpec(name, queue string, models ...string) *pb.JobSpec {
	spec := serviceSpec(name)
	spec.Queue, spec.Service.Models = queue, models
	return spec
}

// submitAs submits a job, or updates a service, and returns the stored job.
func (t *teamCluster) submitAs(user string, spec *pb.JobSpec) (*pb.Job, error) {
	resp, err := t.clusterClient(user).SubmitJob(t.ctx, &pb.SubmitJobRequest{Spec: spec, Update: spec.Service != nil})
	return t.f.State().Job(resp.GetJobId()), err
}

func (t *teamCluster) mustSubmit(user string, spec *pb.JobSpec) *pb.Job {
	t.t.Helper()
	job, err := t.submitAs(user, spec)
	t.mustSucceed(nil, err)
	return job
}

// startJob runs a job, and returns a client that calls as the job's task.
func (t *teamCluster) startJob(job *pb.Job) (pb.ClusterServiceClient, context.Context) {
	t.t.Helper()
	t.placeJob(job.Id, "n-1")
	t.reportAllTaskStates(job.Id, "n-1", taskRunning)
	return pb.NewClusterServiceClient(t.dialAs(t.backend, roleAgent, "n-1")), metadata.AppendToOutgoingContext(t.ctx, compat.TaskMetadataKey, taskID(job.Id, 1, 0))
}

func (t *teamCluster) setRole(user string, role pb.AccessRole, queue string) *pb.AccessChanges {
	t.t.Helper()
	changes, err := t.accessClient("admin").SetRole(t.ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: user, Role: role, Queue: queue}})
	t.mustSucceed(nil, err)
	return changes
}

func (t *teamCluster) setAccount(user, account string) {
	t.t.Helper()
	t.mustSucceed(t.accessClient("admin").SetRole(t.ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: user, Account: &account}}))
}

func (t *teamCluster) setQueues(user string, queues ...*pb.Queue) (*pb.SetQueuesResponse, error) {
	for _, q := range queues {
		q.Weight, q.Parent = 1, state.QueueParent(q.Name)
	}
	return t.clusterClient(user).SetQueues(t.ctx, &pb.SetQueuesRequest{Queues: queues})
}

func (t *teamCluster) pushArtifact(user, name, queue string) {
	t.t.Helper()
	digest := sha256.Sum256([]byte(name))
	t.mustApply(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-1", User: user, AsQueue: queue, Queue: queue,
		Version: &pb.ArtifactVersion{Artifact: name, ManifestSha256: digest[:], ContentName: "x", SizeBytes: 1, Files: 1}}}})
}

// redeemToken redeems a token and returns a name for dial.
func (t *teamCluster) redeemToken(text string) string {
	t.t.Helper()
	token, err := transport.ParseToken(text)
	t.mustSucceed(nil, err)
	t.logins++
	name, secret := fmt.Sprint("login", t.logins), sha256.Sum256(token.Secret)
	t.mustApply(&pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: token.ID, SecretSha256: secret[:], Role: roleUser, MemberId: "u-" + name}}})
	return name
}

func (t *teamCluster) createToken(creator string, req *pb.CreateJoinTokenRequest) string {
	t.t.Helper()
	req.Role = roleUser
	resp, err := t.clusterClient(creator).CreateJoinToken(t.ctx, req)
	t.mustSucceed(nil, err)
	return resp.Token
}

// authorizedContext returns the context in which a handler of method runs for a login.
func (t *teamCluster) authorizedContext(login, method string) (context.Context, error) {
	p, err := t.backend.gate.authenticatePrincipal(method, callInfo{caller: transport.Identity{ClusterID: testCluster, Role: roleUser, MemberID: "u-" + login}}, nil)
	return auth.NewContext(t.ctx, p), err
}

func (t *teamCluster) accessTable() *access.Table { return access.NewTable(t.f.State()) }
