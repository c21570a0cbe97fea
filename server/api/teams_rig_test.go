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

// teams is a closed cluster with the queues red and blue. The login of each user is u-NAME.
type teams struct {
	*rig
	backend *backend
	ctx     context.Context
	logins  int
}

var teamUsers = []caller{
	{name: "admin", role: "admin", queue: "/"}, {name: "nina", role: "operator", queue: "/"},
	{name: "olga", role: "operator", queue: "red"}, {name: "rita", role: "member", queue: "red"},
	{name: "ralf", role: "member", queue: "red"}, {name: "vera", role: "viewer", queue: "red"},
	{name: "oscar", role: "operator", queue: "blue"}, {name: "bea", role: "member", queue: "blue"},
}

func newTeams(t *testing.T) *teams {
	r := newRig(t)
	c := &teams{rig: r, backend: r.server("s-000000000001"), ctx: testContext(t)}
	r.must(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{{Name: "red", Weight: 1}, {Name: "blue", Weight: 1}}}}})
	r.must(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: &pb.Node{Id: "n-1", Name: "gpu-1", Addr: "127.0.0.1:1", BootId: "boot",
		CpuMilli: 64000, MemoryBytes: 64 << 30, PortMin: 20000, PortMax: 20099, TaskUser: "train"}}}})
	for _, user := range teamUsers {
		r.admit(user)
	}
	r.must(changeAccess(&pb.ChangeAccess{Change: &pb.ChangeAccess_Close{Close: true}}))
	return c
}

func (c *teams) dial(user string) *grpc.ClientConn { return c.conn(c.backend, roleUser, "u-"+user) }

func (c *teams) cluster(user string) pb.ClusterServiceClient {
	return pb.NewClusterServiceClient(c.dial(user))
}

func (c *teams) access(user string) pb.AccessServiceClient {
	return pb.NewAccessServiceClient(c.dial(user))
}

// ok fails the test if the last of a call's results is an error.
func (c *teams) ok(_ any, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// wantError fails the test unless err has the given kind and contains text.
func (c *teams) wantError(err error, kind pb.ErrorKind, text string) {
	c.t.Helper()
	if fault.Kind(err) != kind || !strings.Contains(err.Error(), text) {
		c.t.Errorf("got %v, want an error of kind %v that contains %q", err, kind, text)
	}
}

func teamJob(name, queue string) *pb.JobSpec {
	spec := simpleSpec(name, 1)
	spec.Queue = queue
	return spec
}

func teamService(name, queue string, models ...string) *pb.JobSpec {
	spec := serviceSpec(name)
	spec.Queue, spec.Service.Models = queue, models
	return spec
}

// submitAs submits a job, or updates a service, and returns the stored job.
func (c *teams) submitAs(user string, spec *pb.JobSpec) (*pb.Job, error) {
	resp, err := c.cluster(user).SubmitJob(c.ctx, &pb.SubmitJobRequest{Spec: spec, Update: spec.Service != nil})
	return c.f.State().Job(resp.GetJobId()), err
}

func (c *teams) mustSubmit(user string, spec *pb.JobSpec) *pb.Job {
	c.t.Helper()
	job, err := c.submitAs(user, spec)
	c.ok(nil, err)
	return job
}

// start runs a job, and returns a client that calls as the job's task.
func (c *teams) start(job *pb.Job) (pb.ClusterServiceClient, context.Context) {
	c.t.Helper()
	c.place(job.Id, "n-1")
	c.reportAll(job.Id, "n-1", taskRunning)
	return pb.NewClusterServiceClient(c.conn(c.backend, roleAgent, "n-1")), metadata.AppendToOutgoingContext(c.ctx, compat.TaskMetadataKey, taskID(job.Id, 1, 0))
}

func (c *teams) setRole(user string, role pb.AccessRole, queue string) *pb.AccessChanges {
	c.t.Helper()
	changes, err := c.access("admin").SetRole(c.ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: user, Role: role, Queue: queue}})
	c.ok(nil, err)
	return changes
}

func (c *teams) setAccount(user, account string) {
	c.t.Helper()
	c.ok(c.access("admin").SetRole(c.ctx, &pb.SetRoleRequest{Change: &pb.SetRole{Person: user, Account: &account}}))
}

func (c *teams) setQueues(user string, queues ...*pb.Queue) (*pb.SetQueuesResponse, error) {
	for _, q := range queues {
		q.Weight, q.Parent = 1, state.QueueParent(q.Name)
	}
	return c.cluster(user).SetQueues(c.ctx, &pb.SetQueuesRequest{Queues: queues})
}

func (c *teams) push(user, name, queue string) {
	c.t.Helper()
	digest := sha256.Sum256([]byte(name))
	c.must(&pb.Command{Op: &pb.Command_PublishArtifact{PublishArtifact: &pb.PublishArtifact{NodeId: "n-1", User: user, AsQueue: queue, Queue: queue,
		Version: &pb.ArtifactVersion{Artifact: name, ManifestSha256: digest[:], ContentName: "x", SizeBytes: 1, Files: 1}}}})
}

// login redeems a token and returns a name for dial.
func (c *teams) login(text string) string {
	c.t.Helper()
	token, err := transport.ParseToken(text)
	c.ok(nil, err)
	c.logins++
	name, secret := fmt.Sprint("login", c.logins), sha256.Sum256(token.Secret)
	c.must(&pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: &pb.ConsumeToken{Id: token.ID, SecretSha256: secret[:], Role: roleUser, MemberId: "u-" + name}}})
	return name
}

func (c *teams) createToken(creator string, req *pb.CreateJoinTokenRequest) string {
	c.t.Helper()
	req.Role = roleUser
	resp, err := c.cluster(creator).CreateJoinToken(c.ctx, req)
	c.ok(nil, err)
	return resp.Token
}

// authorize returns the context in which a handler of method runs for a login.
func (c *teams) authorize(login, method string) (context.Context, error) {
	p, err := c.backend.gate.authenticatePrincipal(method, callInfo{caller: transport.Identity{ClusterID: testCluster, Role: roleUser, MemberID: "u-" + login}}, nil)
	return auth.NewContext(c.ctx, p), err
}

func (c *teams) table() *access.Table { return access.NewTable(c.f.State()) }
