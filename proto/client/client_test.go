package client_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	kindUnavailable = pb.ErrorKind_ERROR_KIND_UNAVAILABLE
	kindUnknown     = pb.ErrorKind_ERROR_KIND_UNKNOWN
	kindNotLeader   = pb.ErrorKind_ERROR_KIND_NOT_LEADER
	kindTimeout     = pb.ErrorKind_ERROR_KIND_TIMEOUT
)

func acceptSubmit(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	return &pb.SubmitJobResponse{JobId: "x-1"}, nil
}

// TestSubmitRetriesReuseRequestID makes a submit fail with every transient error before it
// succeeds. Every attempt must carry the same request ID, which the client generates.
func TestSubmitRetriesReuseRequestID(t *testing.T) {
	var keys []string
	outcomes := []error{errorOfKind(kindUnknown), errorOfKind(kindUnavailable), errorOfKind(kindNotLeader), errorOfKind(kindTimeout), nil}
	f := &fakeServer{}
	f.submit = func(r *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
		keys = append(keys, r.RequestId)
		if err := outcomes[len(keys)-1]; err != nil {
			return nil, err
		}
		return acceptSubmit(r)
	}
	c, waits := newFakeNetwork(t, f).newClient("server-0")
	req := &pb.SubmitJobRequest{Spec: &pb.JobSpec{Name: "x"}}
	resp, err := c.SubmitJob(testContext(t), req)
	if err != nil || resp.JobId != "x-1" {
		t.Fatalf("SubmitJob() = %v, %v, want job x-1", resp, err)
	}
	if len(keys) != len(outcomes) || keys[0] != "request-1" || len(slices.Compact(keys)) != 1 {
		t.Errorf("SubmitJob() sent the request IDs %q, want the same ID %d times", keys, len(outcomes))
	}
	if req.RequestId != "" {
		t.Error("SubmitJob() set RequestId on the caller's request, want it unchanged")
	}
	if *waits != len(outcomes)-1 {
		t.Errorf("SubmitJob() backed off %d times, want %d, once after each failed attempt", *waits, len(outcomes)-1)
	}
}

// TestPermanentErrorsAreNotRetried checks that each non-transient error kind reaches the caller
// unchanged after a single attempt.
func TestPermanentErrorsAreNotRetried(t *testing.T) {
	for number := range pb.ErrorKind_name {
		kind := pb.ErrorKind(number)
		if slices.Contains([]pb.ErrorKind{0, kindUnavailable, kindUnknown, kindNotLeader, kindTimeout}, kind) {
			continue
		}
		f := &fakeServer{submit: func(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) { return nil, errorOfKind(kind) }}
		c, _ := newFakeNetwork(t, f).newClient("server-0")
		_, err := c.SubmitJob(testContext(t), &pb.SubmitJobRequest{})
		want := fault.From(errorOfKind(kind)).Fault
		if got := fault.From(err); got == nil || !proto.Equal(got.Fault, want) {
			t.Errorf("error kind %v: SubmitJob() returned %v, want %v", kind, err, want)
		}
		if n := f.callCount(); n != 1 {
			t.Errorf("error kind %v: SubmitJob() made %d attempts, want 1", kind, n)
		}
	}
}

// TestNonIdempotentCallIsRetriedOnlyWhenSafe creates a join token. The client must not retry after
// UNKNOWN or TIMEOUT, because the token may exist. It retries after UNAVAILABLE and NOT_LEADER.
func TestNonIdempotentCallIsRetriedOnlyWhenSafe(t *testing.T) {
	for kind, again := range map[pb.ErrorKind]bool{kindUnknown: false, kindTimeout: false, kindUnavailable: true, kindNotLeader: true} {
		calls := 0
		f := &fakeServer{token: func() (*pb.CreateJoinTokenResponse, error) {
			if calls++; calls == 1 {
				return nil, errorOfKind(kind)
			}
			return &pb.CreateJoinTokenResponse{Token: "t"}, nil
		}}
		c, _ := newFakeNetwork(t, f).newClient("server-0")
		_, err := c.CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{})
		if again != (err == nil) || !again && fault.Kind(err) != kind {
			t.Errorf("after a %v error, CreateJoinToken() returned %v, want retried = %v (otherwise the same error kind)", kind, err, again)
		}
	}
}

// TestInterruptedWriteReportsUnknownOutcomeWithoutRetry cuts the connection during a write. The
// write may have been applied, so the client must not repeat it.
func TestInterruptedWriteReportsUnknownOutcomeWithoutRetry(t *testing.T) {
	f, r := &fakeServer{}, newFakeNetwork(t)
	f.addr = "server-0"
	f.token = func() (*pb.CreateJoinTokenResponse, error) {
		r.closeConnections()
		return &pb.CreateJoinTokenResponse{}, nil
	}
	r.startServer(f)
	c, _ := r.newClient("server-0")
	_, err := c.CreateJoinToken(testContext(t), &pb.CreateJoinTokenRequest{})
	if fault.Kind(err) != kindUnknown || f.callCount() != 1 {
		t.Errorf("CreateJoinToken() returned %v after %d calls, want an UNKNOWN error after 1 call", err, f.callCount())
	}
}

// TestClientSkipsDeadServersAndPrefersLiveOne lists two dead addresses before the live one. The
// client must find the live server without a backoff and try it first from then on.
func TestClientSkipsDeadServersAndPrefersLiveOne(t *testing.T) {
	f := &fakeServer{addr: "live", submit: acceptSubmit}
	c, waits := newFakeNetwork(t, f).newClient("dead-1", "dead-2", "live")
	for range 3 {
		if _, err := c.SubmitJob(testContext(t), &pb.SubmitJobRequest{}); err != nil {
			t.Fatal(err)
		}
	}
	if got := c.Servers(); got[0] != "live" {
		t.Errorf("Servers() = %q, want the live server first", got)
	}
	if *waits != 0 {
		t.Errorf("the client backed off %d times within the first round of servers, want 0", *waits)
	}
}

// TestClientReconnectsToRecoveredServer starts the only server after the client's first attempt has
// failed.
func TestClientReconnectsToRecoveredServer(t *testing.T) {
	r := newFakeNetwork(t)
	started := false
	c := client.New([]string{"a"}, r.dial, client.WithSleep(func(context.Context, time.Duration) {
		if !started {
			started = true
			r.startServer(&fakeServer{addr: "a", submit: acceptSubmit})
		}
	}))
	defer c.Close()
	if _, err := c.SubmitJob(testContext(t), &pb.SubmitJobRequest{}); err != nil {
		t.Fatal(err)
	}
	if !started {
		t.Error("SubmitJob() succeeded before the server started, want a retry after a backoff")
	}
}

// TestClientFollowsLeaderRedirect uses a follower that redirects to a leader that is not in the
// client's server list.
func TestClientFollowsLeaderRedirect(t *testing.T) {
	follower := &fakeServer{addr: "follower", submit: func(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
		err := fault.New(kindNotLeader, "server s-1 does not lead")
		err.Fault.LeaderAddr = "leader"
		return nil, err
	}}
	c, waits := newFakeNetwork(t, follower, &fakeServer{addr: "leader", submit: acceptSubmit}).newClient("follower")
	if _, err := c.SubmitJob(testContext(t), &pb.SubmitJobRequest{}); err != nil {
		t.Fatal(err)
	}
	if follower.callCount() != 1 || *waits != 0 || c.Servers()[0] != "leader" {
		t.Errorf("SubmitJob() called the follower %d times with %d backoffs and left Servers() = %q, want 1 call, no backoff and the leader first", follower.callCount(), *waits, c.Servers())
	}
}

// TestCircularLeaderRedirectsBackOff uses two servers that redirect to each other. The client must
// back off between rounds and stop when its context ends.
func TestCircularLeaderRedirectsBackOff(t *testing.T) {
	to := func(addr string) func(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
		return func(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
			err := fault.New(kindNotLeader, "not here")
			err.Fault.LeaderAddr = addr
			return nil, err
		}
	}
	r := newFakeNetwork(t, &fakeServer{addr: "a", submit: to("b")}, &fakeServer{addr: "b", submit: to("a")})
	ctx, cancel := context.WithCancel(testContext(t))
	waits := 0
	c := client.New([]string{"a", "b"}, r.dial, client.WithSleep(func(context.Context, time.Duration) {
		if waits++; waits == 3 {
			cancel()
		}
	}))
	defer c.Close()
	_, err := c.SubmitJob(ctx, &pb.SubmitJobRequest{})
	if fault.Kind(err) != kindTimeout || !errors.Is(err, context.Canceled) {
		t.Errorf("SubmitJob() with circular redirects returned %v, want a TIMEOUT error that wraps context.Canceled", err)
	}
}

// TestExpiredContextReportsLastErrorKind checks that the error after the caller's deadline reflects
// the last attempt, so that the caller can tell whether a write may have happened.
func TestExpiredContextReportsLastErrorKind(t *testing.T) {
	for _, c := range []struct{ last, want pb.ErrorKind }{{kindUnavailable, kindUnavailable}, {kindNotLeader, kindNotLeader}, {kindUnknown, kindUnknown}, {kindTimeout, kindUnknown}} {
		t.Run(c.last.String(), func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			f := &fakeServer{submit: func(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) { return nil, errorOfKind(c.last) }}
			cl := client.New([]string{"server-0"}, newFakeNetwork(t, f).dial, client.WithSleep(func(ctx context.Context, _ time.Duration) { <-ctx.Done() }))
			defer cl.Close()
			_, err := cl.SubmitJob(ctx, &pb.SubmitJobRequest{})
			if got := fault.Kind(err); got != c.want || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("SubmitJob() returned error kind %v (%v), want %v wrapping context.DeadlineExceeded", got, err, c.want)
			}
		})
	}
}

// TestClientSkipsHungServerAfterTimeout checks that the client abandons a server that never
// responds and tries the next one.
func TestClientSkipsHungServerAfterTimeout(t *testing.T) {
	hung := &fakeServer{addr: "hung", get: func(ctx context.Context, _ *pb.GetJobRequest) (*pb.JobView, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}
	good := &fakeServer{addr: "good", get: func(context.Context, *pb.GetJobRequest) (*pb.JobView, error) {
		return &pb.JobView{Job: &pb.Job{Id: "x-1"}}, nil
	}}
	r := newFakeNetwork(t, hung, good)
	c := client.New([]string{"hung", "good"}, r.dial, client.WithLimits(0, 50*time.Millisecond))
	defer c.Close()
	if _, err := c.GetJob(testContext(t), &pb.GetJobRequest{JobId: "x"}); err != nil {
		t.Fatal(err)
	}
	if c.Servers()[0] != "good" {
		t.Errorf("Servers() = %q, want the responsive server first", c.Servers())
	}
}

// TestRetriedStopDoesNotStopNewerJobWithSameName checks that a retry does not stop a newer job that
// has taken the same name.
func TestRetriedStopDoesNotStopNewerJobWithSameName(t *testing.T) {
	newest := "x-1"
	var stopped []string
	f := &fakeServer{
		get: func(context.Context, *pb.GetJobRequest) (*pb.JobView, error) {
			return &pb.JobView{Job: &pb.Job{Id: newest}}, nil
		},
		stop: func(r *pb.StopJobRequest) (*pb.StopJobResponse, error) {
			stopped = append(stopped, r.JobId)
			newest = "x-2"
			if len(stopped) == 1 {
				return nil, errorOfKind(kindUnknown)
			}
			return &pb.StopJobResponse{JobId: r.JobId}, nil
		},
	}
	c, _ := newFakeNetwork(t, f).newClient("server-0")
	if _, err := c.StopJob(testContext(t), &pb.StopJobRequest{JobId: "x"}); err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(stopped, []string{"x-1", "x-1"}) {
		t.Errorf("StopJob() sent the job IDs %q, want x-1 twice", stopped)
	}
}

func TestClientFailsWithoutServersOrAfterClose(t *testing.T) {
	r := newFakeNetwork(t, &fakeServer{submit: acceptSubmit})
	none, _ := r.newClient()
	if _, err := none.SubmitJob(testContext(t), nil); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
		t.Errorf("SubmitJob() without servers returned %v, want an INVALID error", err)
	}
	shut, _ := r.newClient("server-0")
	shut.Close()
	if _, err := shut.SubmitJob(testContext(t), nil); fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID {
		t.Errorf("SubmitJob() after Close() returned %v, want an INVALID error", err)
	}
	if _, err := shut.SubmitJob(testContext(t), nil); err == nil {
		t.Error("a second SubmitJob() after Close() succeeded, want an error")
	}
}

// TestStreamingRPCFailsOverToLiveServer opens a stream through the embedded generated stub
// while the first server is down.
func TestStreamingRPCFailsOverToLiveServer(t *testing.T) {
	f := &fakeServer{addr: "b", watch: func(_ *pb.WatchJobRequest, s grpc.ServerStreamingServer[pb.JobView]) error {
		return s.Send(&pb.JobView{Index: 5})
	}}
	c, _ := newFakeNetwork(t, f).newClient("a", "b")
	stream, err := c.ClusterServiceClient.WatchJob(testContext(t), &pb.WatchJobRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if v, err := stream.Recv(); err != nil || v.Index != 5 {
		t.Errorf("Recv() = %v, %v, want the job view at index 5", v, err)
	}
	if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("Recv() at the end of the stream returned %v, want io.EOF", err)
	}
}
