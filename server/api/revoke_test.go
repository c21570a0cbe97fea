package api

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport"
)

// TestRevokingUserClosesTheirOpenStreams checks that a user's streams are closed when the user is revoked
// or loses permission to view the data, also on a follower that only forwards the stream. The
// streams of other users stay open.
func TestRevokingUserClosesTheirOpenStreams(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	id := r.submitJob("long", 1) // The job is in the default queue.
	r.createQueuesUsersAndJobs()
	watch := func(at *fakeBackend, member string) grpc.ServerStreamingClient[pb.JobView] {
		t.Helper()
		stream, err := pb.NewClusterServiceClient(r.dialAs(at, roleUser, member)).WatchJob(testContext(t), &pb.WatchJobRequest{JobId: id})
		if err == nil {
			_, err = stream.Recv()
		}
		if err != nil {
			t.Fatal(err)
		}
		return stream
	}
	ended := func(action string, s grpc.ServerStreamingClient[pb.JobView]) {
		t.Helper()
		err := error(nil)
		for err == nil {
			_, err = s.Recv()
		}
		checkErrorKind(t, action, err, pb.ErrorKind_ERROR_KIND_DENIED)
	}
	here, passed := watch(leader, "u-operator-of-all"), watch(follower, "u-operator-of-all")
	narrowed, other := watch(leader, "u-member-of-all"), watch(follower, "u-admin")
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Revoke{Revoke: "operator-of-all"}}))
	ended("a watch of somebody who was shut out", here)
	ended("the same through another server", passed)
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Role{Role: &pb.SetRole{Person: "member-of-all", Queue: "/"}}}))
	ended("a watch of somebody who lost their role", narrowed)
	r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: id}}})
	for {
		v, err := other.Recv()
		if err != nil {
			t.Fatalf("the administrator's watch ended with %v, want it to stay open", err)
		}
		if state.IsJobFinished(v.Job.State) {
			break
		}
	}
}

func TestNamedLoginTokenIsReusableUntilExpiredOrRevoked(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	ctx := testContext(t)
	admin := r.dialAs(server, roleUser, "jane")
	token := func(name string) transport.Token {
		t.Helper()
		made, err := pb.NewClusterServiceClient(admin).CreateJoinToken(ctx, &pb.CreateJoinTokenRequest{Role: roleUser, Person: name,
			AccessRole: pb.AccessRole_ACCESS_ROLE_MEMBER, Queue: "default", TtlMs: (90 * 24 * time.Hour).Milliseconds()})
		if err != nil {
			t.Fatal(err)
		}
		parsed, err := transport.ParseToken(made.Token)
		if err != nil {
			t.Fatal(err)
		}
		return parsed
	}
	login := func(k transport.Token, member string) (*transport.JoinResult, error) {
		return transport.Join(ctx, transport.JoinRequest{Addrs: []string{server.addr}, Token: k, Role: roleUser, MemberID: member})
	}
	ci := token("ci")
	for _, job := range []string{"first", "second"} {
		joined, err := login(ci, ci.ID)
		if err != nil {
			t.Fatal(err)
		}
		api := r.clientWithCredentials(server, joined.Credentials)
		if _, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{Spec: simpleSpec(job, 1)}); err != nil {
			t.Errorf("SubmitJob() with the token's login returned %v, want success", err)
		}
		_, err = api.DrainNode(ctx, &pb.DrainNodeRequest{NodeId: "n-1"})
		if checkErrorKind(t, "drain", err, pb.ErrorKind_ERROR_KIND_DENIED); !strings.Contains(err.Error(), "ci is not allowed to manage nodes: this requires the role operator in the whole cluster (hint: ask jane to grant the role") {
			t.Errorf("DrainNode() as ci returned %v, want an error that names the required role operator", err)
		}
	}
	for job := range r.f.State().Jobs() {
		if job.User != "ci" {
			t.Errorf("job %s belongs to %q, want ci", job.Id, job.User)
		}
	}
	person := token("bob")
	joined, err := login(person, "u-0123456789ab")
	if err != nil {
		t.Fatal(err)
	}
	_, err = login(person, person.ID)
	checkErrorKind(t, "a token that was used to log in", err, pb.ErrorKind_ERROR_KIND_DENIED)

	for _, name := range []string{"ci", "bob"} {
		resp, err := pb.NewAccessServiceClient(admin).RevokeAccess(ctx, &pb.RevokeAccessRequest{Person: name, StopJobs: true})
		if err != nil || name == "ci" && len(resp.Stopped) != 2 {
			t.Errorf("RevokeAccess(%s) = %v, %v; want success, with 2 stopped jobs for ci", name, resp, err)
		}
	}
	_, err = login(ci, ci.ID)
	checkErrorKind(t, "a token of a revoked user", err, pb.ErrorKind_ERROR_KIND_DENIED)
	csr, err := joined.Credentials.CSR()
	if err != nil {
		t.Fatal(err)
	}
	conn, err := transport.NewGRPCClient(server.addr, joined.Credentials, roleServer)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, err = pb.NewJoinServiceClient(conn).Renew(ctx, &pb.RenewRequest{CsrDer: csr})
	checkErrorKind(t, "a renewal by a revoked user", err, pb.ErrorKind_ERROR_KIND_DENIED)
}

func (r *fakeCluster) clientWithCredentials(to *fakeBackend, creds *transport.Credentials) pb.ClusterServiceClient {
	conn, err := transport.NewGRPCClient(to.addr, creds, roleServer)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { conn.Close() })
	return pb.NewClusterServiceClient(conn)
}

// TestLegacyCertificateGetsUserRecordOnFirstCall uses certificates that were issued before user
// records existed. The first call with such a certificate creates the record, on the leader or on a
// follower.
func TestLegacyCertificateGetsUserRecordOnFirstCall(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	for _, s := range []*fakeBackend{leader, follower} {
		s.gate.onUnregisteredUser = s.gate.backfillUser
	}
	for member, at := range map[string]*fakeBackend{"u-1": leader, "u-2": follower} {
		if _, err := pb.NewClusterServiceClient(r.dialAs(at, roleUser, member)).ListJobs(testContext(t), &pb.ListJobsRequest{Stale: true}); err != nil {
			t.Fatal(err)
		}
		wait.For(t, "a user record for "+member, func() bool { return r.f.State().User(member) != nil })
		if !r.f.State().User(member).Inherited {
			t.Errorf("the user record of %s has Inherited = false, want true", member)
		}
	}
}

// TestJobEnvIsHiddenFromUsersWithoutExecAccess checks who can read a job's environment variables,
// which often contain secrets. Only users who may exec into the tasks can: the owner, operators
// and, for a shared job, the members of its queue.
func TestJobEnvIsHiddenFromUsersWithoutExecAccess(t *testing.T) {
	r := newFakeCluster(t)
	server := r.startServer("s-000000000001")
	r.createQueuesUsersAndJobs()
	for name, canSee := range map[string]map[string]bool{
		"secretive": {"member": true, "operator": true, "admin": true, "viewer": false, "member-of-all": false},
		"common":    {"member": true, "operator": true, "admin": true, "viewer": false, "member-of-all": true},
	} {
		spec := simpleSpec(name, 1)
		spec.Queue, spec.Roles[0].Env, spec.Shared = "vision", map[string]string{"TOKEN": "secret"}, name == "common"
		r.mustApply(&pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{RequestId: name, Spec: spec, User: "member"}}})
		for who, canSee := range canSee {
			api := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-"+who))
			one, err := api.GetJob(testContext(t), &pb.GetJobRequest{JobId: name})
			if err != nil {
				t.Fatal(err)
			}
			list, err := api.ListJobs(testContext(t), &pb.ListJobsRequest{})
			at := slices.IndexFunc(list.GetJobs(), func(v *pb.JobView) bool { return v.Job.Id == one.Job.Id })
			if at < 0 {
				t.Fatalf("ListJobs() = %v, %v; want it to include job %s", list, err, one.Job.Id)
			}
			for _, v := range []*pb.JobView{one, list.Jobs[at]} {
				if got := v.Job.Spec.Roles[0].Env["TOKEN"] == "secret"; got != canSee || v.EnvHidden == canSee {
					t.Errorf("%s as %s returned the environment %v with EnvHidden = %v, want EnvHidden = %v",
						name, who, v.Job.Spec.Roles[0].Env, v.EnvHidden, !canSee)
				}
			}
		}
	}
	// Queue members may exec into a shared job, but may not stop it.
	member := r.dialAs(server, roleUser, "u-member-of-all")
	_, err := pb.NewClusterServiceClient(member).StopJob(testContext(t), &pb.StopJobRequest{JobId: "common"})
	checkErrorKind(t, "a stop of a shared job", err, pb.ErrorKind_ERROR_KIND_DENIED)
	for job, want := range map[string]pb.ErrorKind{"common": pb.ErrorKind_ERROR_KIND_CONFLICT, "secretive": pb.ErrorKind_ERROR_KIND_DENIED} {
		// CONFLICT means that access is granted but the job is not running.
		checkErrorKind(t, "exec in "+job, startExec(t, pb.NewClusterServiceClient(member), job), want)
	}
}

// startExec opens an Exec stream to a job and returns the server's error.
func startExec(t *testing.T, api pb.ClusterServiceClient, job string) error {
	stream, err := api.Exec(testContext(t))
	if err == nil {
		err = stream.Send(&pb.ExecInput{Input: &pb.ExecInput_Start{Start: &pb.ExecStart{JobId: job}}})
	}
	// Send returns io.EOF if the server has already rejected the stream. Recv then returns the cause.
	if err == nil || errors.Is(err, io.EOF) {
		_, err = stream.Recv()
	}
	return err
}

// TestPartitionedServerDeniesExecIfAccessControlIsEnabled checks that a server that has lost contact with the
// leader denies access to tasks, because it may have missed a revocation. A cluster without user
// roles is not affected.
func TestPartitionedServerDeniesExecIfAccessControlIsEnabled(t *testing.T) {
	for _, divided := range []bool{true, false} {
		r := newFakeCluster(t)
		server := r.startServer("s-000000000001")
		id := r.submitJob("x", 1)
		if divided {
			r.createQueuesUsersAndJobs()
		}
		r.mustApply(&pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: id}}})
		api := pb.NewClusterServiceClient(r.dialAs(server, roleUser, "u-admin"))
		exec := func() error { return startExec(t, api, id) }
		checkErrorKind(t, "exec of an ended job", exec(), pb.ErrorKind_ERROR_KIND_CONFLICT)
		r.setLeader("")
		r.setClockOffset(3 * time.Hour)
		if !divided {
			checkErrorKind(t, "exec without access control", exec(), pb.ErrorKind_ERROR_KIND_CONFLICT)
			continue
		}
		checkErrorKind(t, "exec without a leader", exec(), pb.ErrorKind_ERROR_KIND_UNAVAILABLE)
		if _, err := api.ListJobs(testContext(t), &pb.ListJobsRequest{Stale: true}); err != nil {
			t.Errorf("ListJobs(Stale) on a partitioned server returned %v, want success", err)
		}
	}
}

// TestRoleChangeAppliesOnLaggingFollower checks that a granted or revoked role takes effect
// immediately, even on a server that has not applied the change yet.
func TestRoleChangeAppliesOnLaggingFollower(t *testing.T) {
	r := newFakeCluster(t)
	r.startServer("s-000000000001")
	follower := r.startServer("s-000000000002")
	r.createQueuesUsersAndJobs()
	role := func(to pb.AccessRole) {
		t.Helper()
		r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Role{Role: &pb.SetRole{Person: "member-of-all", Queue: "/", Role: to}}}))
	}
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "u-member-of-all"))
	role(pb.AccessRole_ACCESS_ROLE_UNSPECIFIED)
	follower.behind.Store(r.f.State())
	role(pb.AccessRole_ACCESS_ROLE_MEMBER)
	if _, err := api.ListJobs(testContext(t), &pb.ListJobsRequest{Stale: true}); err != nil {
		t.Errorf("ListJobs(Stale) right after the role was granted returned %v, want success", err)
	}
	follower.behind.Store(r.f.State())
	r.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Revoke{Revoke: "member-of-all"}}))
	_, err := api.ListJobs(testContext(t), &pb.ListJobsRequest{})
	checkErrorKind(t, "a call by a just-revoked user", err, pb.ErrorKind_ERROR_KIND_DENIED)
}
