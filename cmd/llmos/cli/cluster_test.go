package cli

import (
	"cmp"
	"context"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/credentials"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
	"llmos/transport"
)

// fakeServer implements the public API with responses that the test sets.
type fakeServer struct {
	member string // member ID in the client's certificate; the default is u-1
	pb.UnimplementedClusterServiceServer
	addr string

	mu        sync.Mutex
	submitted []*pb.SubmitJobRequest
	stopped   []string
	views     []*pb.JobView  // views that WatchJob sends
	logs      []*pb.LogChunk // chunks that ReadLogs sends
	read      *pb.ReadLogsRequest
	job       *pb.JobView   // response of GetJob; nil means a running job
	refuse    error         // error that SubmitJob returns
	hang      bool          // if true, WatchJob never returns
	watching  chan struct{} // closed when a hanging WatchJob has sent its views
	status    *pb.ClusterStatus
	queues    []*pb.SetQueuesRequest
	drained   []*pb.DrainNodeRequest
	reserved  []*pb.Reservation
	config    *pb.SchedulerConfig
	keys      []*pb.AccessKey
}

func (s *fakeServer) SubmitJob(_ context.Context, r *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refuse != nil {
		return nil, s.refuse
	}
	s.submitted = append(s.submitted, r)
	return &pb.SubmitJobResponse{JobId: "train-1", Index: 7}, nil
}

func (s *fakeServer) GetJob(_ context.Context, r *pb.GetJobRequest) (*pb.JobView, error) {
	if !strings.HasPrefix(r.JobId, "train") {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no job %s", r.JobId).Hint("llmos ps -a lists all")
	}
	if s.job != nil {
		return s.job, nil
	}
	return clitest.JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 0), nil
}

func (s *fakeServer) WatchJob(_ *pb.WatchJobRequest, stream grpc.ServerStreamingServer[pb.JobView]) error {
	for _, v := range s.views {
		if err := stream.Send(v); err != nil {
			return err
		}
	}
	if s.hang {
		close(s.watching)
		<-stream.Context().Done()
	}
	return nil
}

func (s *fakeServer) ReadLogs(r *pb.ReadLogsRequest, stream grpc.ServerStreamingServer[pb.LogChunk]) error {
	s.read = r
	for _, c := range s.logs {
		if err := stream.Send(c); err != nil {
			return err
		}
	}
	return nil
}

func (s *fakeServer) StopJob(_ context.Context, r *pb.StopJobRequest) (*pb.StopJobResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = append(s.stopped, r.JobId+": "+r.Reason)
	return &pb.StopJobResponse{JobId: r.JobId}, nil
}

func (s *fakeServer) ExplainJob(context.Context, *pb.ExplainJobRequest) (*pb.Explanation, error) {
	return &pb.Explanation{JobId: "train-1", State: pb.JobState_JOB_STATE_PENDING, Reason: "no node has 9 devices"}, nil
}

func (s *fakeServer) ListJobs(context.Context, *pb.ListJobsRequest) (*pb.ListJobsResponse, error) {
	return &pb.ListJobsResponse{Jobs: []*pb.JobView{clitest.JobView("train-1", pb.JobState_JOB_STATE_RUNNING, 2, 0)}}, nil
}

func (s *fakeServer) ListNodes(context.Context, *pb.ListNodesRequest) (*pb.ListNodesResponse, error) {
	return clitest.ExampleNodes(), nil
}

func (s *fakeServer) RemoveNode(_ context.Context, r *pb.RemoveNodeRequest) (*pb.RemoveNodeResponse, error) {
	if r.NodeId != "gpu-2" {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "there is no node %s", r.NodeId)
	}
	return &pb.RemoveNodeResponse{}, nil
}

func (s *fakeServer) GetStatus(context.Context, *pb.GetStatusRequest) (*pb.ClusterStatus, error) {
	return s.status, nil
}

func (s *fakeServer) CreateJoinToken(_ context.Context, r *pb.CreateJoinTokenRequest) (*pb.CreateJoinTokenResponse, error) {
	if r.Role == pb.MemberRole_MEMBER_ROLE_SERVER {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "you may not admit servers")
	}
	return &pb.CreateJoinTokenResponse{Token: "llmos1.c-1.pin.t-1.secret", ExpiresMs: clitest.FixedNow.UnixMilli() + r.TtlMs}, nil
}

// startFakeServer serves s over mutual TLS on loopback. It returns an app whose client directory
// has the address of s and credentials for it.
func startFakeServer(t *testing.T, s *fakeServer) (a *clibase.App, out, errOut *clitest.LockedBuffer, dir string) {
	t.Helper()
	server := grpc.NewServer(transport.GRPCServerOptions()...)
	pb.RegisterClusterServiceServer(server, s)
	return clitest.ServeOverTLS(t, server, cmp.Or(s.member, "u-1"), func(addr string) {
		if s.addr = addr; s.status == nil {
			s.status = &pb.ClusterStatus{ClusterId: "c-1", Servers: []*pb.ServerStatus{{Id: "s-1", Addr: s.addr, Leader: true}, {Id: "s-2", Addr: "127.0.0.1:9"}}}
		}
	})
}

// TestCommandsGiveExpectedOutputAndExitCode runs the commands that send a request and print the response
// against a fakeServer.
func TestCommandsGiveExpectedOutputAndExitCode(t *testing.T) {
	s := &fakeServer{logs: []*pb.LogChunk{{Rank: 1, Data: []byte("hello\n"), End: true}}}
	a, out, errOut, _ := startFakeServer(t, s)
	for _, c := range []struct {
		line string
		code int
		out  string // expected substring of standard output
		err  string // expected substring of standard error
	}{
		{"run --name train -- python train.py", 0, "train-1\n", "llmos logs -f train-1"},
		{"run -o json -- true", 0, `"job_id":"train-1"`, ""},
		{"ps", 0, "train-1  running  default  2/2    2", ""},
		{"ps -o json", 0, `"jobs":[{`, ""},
		{"nodes", 0, "gpu-1  ready", ""},
		{"nodes rm gpu-2", 0, "removed node gpu-2", "the node rejoins the cluster if its agent reconnects; to prevent a node from rejoining, use: llmos nodes rm NODE --revoke"},
		{"nodes rm gpu-9", clibase.ExitNotFound, "", "llmos: there is no node gpu-9"},
		{"status", 0, "cluster   c-1", ""},
		{"why train", 0, "train-1 is pending: no node has 9 devices", ""},
		{"why -o json train", 0, `"reason":"no node has 9 devices"`, ""},
		{"stop train --reason enough", 0, "stop requested for train-1", ""},
		{"stop nobody", clibase.ExitNotFound, "", "llmos: there is no job nobody\nhint: llmos ps -a lists all"},
		{"logs train", 0, "[1] hello\n", ""},
		{"__complete logs train-", 0, "train-1\trunning", "ShellCompDirectiveNoFileComp"},
		{"logs --rank 2 train", clibase.ExitNotFound, "", "train-1 has no rank 2: its ranks are 0 to 1"},
		{"token create --role agent", 0, "llmos1.c-1.pin.t-1.secret\n", "llmos agent --join " + s.addr},
		{"token create --role agent -q", 0, "llmos1.c-1.pin.t-1.secret\n", ""},
		{"token create --role server", clibase.ExitDenied, "", "llmos: you may not admit servers"},
	} {
		out.Reset()
		errOut.Reset()
		strip := strings.NewReplacer(": ", ":", " ,", ",")
		code := run(t.Context(), a, strings.Fields(c.line))
		if code != c.code || !strings.Contains(strip.Replace(out.String()), strip.Replace(c.out)) || !strings.Contains(errOut.String(), c.err) ||
			c.err == "" && errOut.Len() > 0 {
			t.Errorf("llmos %s: exit code %d, stdout %q, stderr %q; want code %d, stdout with %q and stderr with %q",
				c.line, code, out, errOut, c.code, c.out, c.err)
		}
	}
	if got := s.stopped; len(got) != 1 || got[0] != "train-1: enough" {
		t.Errorf("the server received the stop requests %q, want only \"train-1: enough\"", got)
	}
	first, second := s.submitted[0], s.submitted[1]
	role := first.Spec.Roles[0]
	if first.Spec.Name != "train" || role.Workdir != "/here" || strings.Join(role.Command, " ") != "python train.py" || second.Spec.GenerateName != "true" {
		t.Errorf("the CLI submitted %v and %v, want train running python train.py in /here, then the generated name \"true\"",
			first, second)
	}
	if len(first.RequestId) != 2*clibase.RequestIDBytes || first.RequestId == second.RequestId {
		t.Errorf("the request IDs are %q and %q, want two different IDs of %d characters",
			first.RequestId, second.RequestId, 2*clibase.RequestIDBytes)
	}
}

func TestRunFollowPrintsLogsAndReturnsJobExitCode(t *testing.T) {
	failed := clitest.JobLifecycleViews()
	end := failed[len(failed)-1]
	end.Job.State, end.Job.ExitCode, end.Job.Reason = pb.JobState_JOB_STATE_FAILED, 42, "rank 0: exit 42"
	end.Attempt.Cause, end.Attempt.CauseTask, end.Attempt.ExitCode = end.Job.Reason, "train-1.e2.r0", 42
	s := &fakeServer{views: failed, logs: []*pb.LogChunk{{Data: []byte("out\n")}, {Offset: 4, Data: []byte("err\n"), Stderr: true, End: true}}}
	a, out, errOut, _ := startFakeServer(t, s)
	if code := run(t.Context(), a, []string{"run", "--follow", "--", "x"}); code != 42 {
		t.Errorf("llmos run --follow exited with code %d, want the job's exit code 42", code)
	}
	if out.String() != "out\n" {
		t.Errorf("llmos run --follow printed %q to stdout, want \"out\n\"", out)
	}
	for _, want := range []string{"train-1 is running: 2 tasks", "err\n", "attempt 1 ended: rank 1: exit 3", "train-1 failed after 1m15s: rank 0: exit 42; the other ranks were stopped (2 attempts)"} {
		if !strings.Contains(errOut.String(), want) {
			t.Errorf("llmos run --follow printed to stderr:\n%s\nwant it to contain %q", errOut, want)
		}
	}
	out.Reset()
	if code := run(t.Context(), a, []string{"run", "-w", "-o", "json", "--", "x"}); code != 42 || !strings.HasPrefix(out.String(), "{") || strings.Count(out.String(), "\n") != 1 {
		t.Errorf("llmos run -w -o json exited with code %d and printed %q, want code 42 and one JSON object", code, out)
	}
}

func TestInterruptDetachesWithoutStoppingJob(t *testing.T) {
	for _, follow := range []string{"--wait", "--follow"} {
		s := &fakeServer{views: clitest.JobLifecycleViews()[:3], hang: true, watching: make(chan struct{})}
		a, _, errOut, _ := startFakeServer(t, s)
		ctx, cancel := context.WithCancelCause(t.Context())
		go func() {
			<-s.watching
			cancel(signalError{})
		}()
		if code := run(ctx, a, []string{"run", follow, "--", "x"}); code != clibase.ExitInterrupted {
			t.Errorf("llmos run %s exited with code %d after an interrupt, want %d", follow, code, clibase.ExitInterrupted)
		}
		if len(s.stopped) > 0 || !strings.Contains(errOut.String(), "llmos stop train-1") {
			t.Errorf("llmos run %s stopped the jobs %v and printed %q, want no stopped job and a hint to run llmos stop",
				follow, s.stopped, errOut)
		}
	}
}

func TestRejectedSubmitPrintsErrorAndHint(t *testing.T) {
	s := &fakeServer{refuse: fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, `a job named "x" is still running as x-3`).Hint("stop it with llmos stop x-3")}
	a, out, errOut, _ := startFakeServer(t, s)
	if code := run(t.Context(), a, []string{"run", "--wait", "--", "x"}); code != clibase.ExitConflict || out.Len() > 0 {
		t.Errorf("llmos run exited with code %d and printed %q for a rejected job, want code %d and no stdout", code, out,
			clibase.ExitConflict)
	}
	if want := "llmos: a job named \"x\" is still running as x-3\nhint: stop it with llmos stop x-3\n"; errOut.String() != want {
		t.Errorf("llmos run printed %q to stderr, want %q", errOut, want)
	}
}

// TestClientDiscoversAndSavesServerAddresses checks that the CLI fetches the cluster's server list,
// uses it in the running command and saves it in the client directory.
func TestClientDiscoversAndSavesServerAddresses(t *testing.T) {
	s := &fakeServer{}
	a, _, _, dir := startFakeServer(t, s)
	session, err := a.OpenSession(t.Context(), &clibase.ConnectionFlags{Timeout: clibase.DefaultCallTimeout})
	if err != nil {
		t.Fatal(err)
	}
	named := <-session.DiscoveredServers
	session.DiscoveredServers <- named
	if got := strings.Join(session.Servers(), " "); got != s.addr+" 127.0.0.1:9" {
		t.Errorf("session.Servers() = %q, want %s and the discovered address 127.0.0.1:9", got, s.addr)
	}
	session.SaveAndClose()
	f, err := credentials.ReadClientConfig(dir)
	if err != nil || strings.Join(f.Servers, " ") != s.addr+" 127.0.0.1:9" {
		t.Errorf("ReadClientConfig() = %v, %v; want the servers %s and 127.0.0.1:9", f, err, s.addr)
	}
}

func TestUnreachableClusterExitsAsUnavailable(t *testing.T) {
	a, _, errOut, dir := startFakeServer(t, &fakeServer{})
	if err := (&credentials.ClientConfig{ClusterID: "c-1", Servers: []string{"127.0.0.1:1"}}).Write(dir); err != nil {
		t.Fatal(err)
	}
	if code := run(t.Context(), a, []string{"ps", "--timeout", "300ms"}); code != clibase.ExitUnavailable {
		t.Errorf("llmos ps exited with code %d for an unreachable cluster, want %d", code, clibase.ExitUnavailable)
	}
	if got := errOut.String(); !strings.Contains(got, "127.0.0.1:1") || !strings.Contains(got, "hint: start llmos server") {
		t.Errorf("llmos ps printed %q, want the address 127.0.0.1:1 and a hint to start llmos server", got)
	}
	errOut.Reset()
	if err := (&credentials.ClientConfig{ClusterID: "c-2", Servers: []string{"127.0.0.1:1"}}).Write(dir); err != nil {
		t.Fatal(err)
	}
	if code := run(t.Context(), a, []string{"ps"}); code != clibase.ExitInvalid || !strings.Contains(errOut.String(), "is for cluster c-2, but the saved certificate is for cluster c-1") {
		t.Errorf("llmos ps exited with code %d and printed %q, want code %d and a cluster mismatch error", code, errOut,
			clibase.ExitInvalid)
	}
}

func TestExpiredCertificateErrorExplainsRenewal(t *testing.T) {
	for member, want := range map[string]string{
		"u-1":     "llmos: your certificate for cluster c-1 expired on .*\nhint: ask an administrator for a new token .*",
		"login-1": "llmos: your login to cluster c-1 expired on .*\nhint: to log in again, run: llmos login\n",
	} {
		a, _, errOut, _ := startFakeServer(t, &fakeServer{member: member})
		a.Now = func() time.Time { return time.Now().Add(1000 * time.Hour) }
		if code := run(t.Context(), a, []string{"ps"}); code != clibase.ExitDenied ||
			!regexp.MustCompile("^"+want).MatchString(errOut.String()) {
			t.Errorf("llmos ps as %s exited with code %d and printed %q, want code %d and %q", member, code, errOut, clibase.ExitDenied,
				want)
		}
	}
}
