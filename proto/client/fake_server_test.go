package client_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// testTimeout is the timeout for tests that could otherwise block forever.
const testTimeout = time.Minute

// fakeServer is a server whose RPC handlers are functions that the test sets. An RPC without a
// handler returns UNAVAILABLE.
type fakeServer struct {
	pb.UnimplementedClusterServiceServer
	addr   string
	submit func(*pb.SubmitJobRequest) (*pb.SubmitJobResponse, error)
	get    func(context.Context, *pb.GetJobRequest) (*pb.JobView, error)
	stop   func(*pb.StopJobRequest) (*pb.StopJobResponse, error)
	token  func() (*pb.CreateJoinTokenResponse, error)
	watch  func(*pb.WatchJobRequest, grpc.ServerStreamingServer[pb.JobView]) error
	logs   func(*pb.ReadLogsRequest, grpc.ServerStreamingServer[pb.LogChunk]) error

	mu    sync.Mutex
	calls []string // names of the called methods, in order
}

func (f *fakeServer) recordCall(method string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls = append(f.calls, method)
}

func (f *fakeServer) callCount() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.calls)
}

func missingHandlerError() error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "not scripted")
}

func (f *fakeServer) SubmitJob(_ context.Context, r *pb.SubmitJobRequest) (*pb.SubmitJobResponse, error) {
	f.recordCall("SubmitJob")
	if f.submit == nil {
		return nil, missingHandlerError()
	}
	return f.submit(r)
}

func (f *fakeServer) GetJob(ctx context.Context, r *pb.GetJobRequest) (*pb.JobView, error) {
	f.recordCall("GetJob")
	if f.get == nil {
		return nil, missingHandlerError()
	}
	return f.get(ctx, r)
}

func (f *fakeServer) StopJob(_ context.Context, r *pb.StopJobRequest) (*pb.StopJobResponse, error) {
	f.recordCall("StopJob")
	if f.stop == nil {
		return nil, missingHandlerError()
	}
	return f.stop(r)
}

func (f *fakeServer) CreateJoinToken(context.Context, *pb.CreateJoinTokenRequest) (*pb.CreateJoinTokenResponse, error) {
	f.recordCall("CreateJoinToken")
	if f.token == nil {
		return nil, missingHandlerError()
	}
	return f.token()
}

func (f *fakeServer) WatchJob(r *pb.WatchJobRequest, s grpc.ServerStreamingServer[pb.JobView]) error {
	f.recordCall("WatchJob")
	if f.watch == nil {
		return missingHandlerError()
	}
	return f.watch(r, s)
}

func (f *fakeServer) ReadLogs(r *pb.ReadLogsRequest, s grpc.ServerStreamingServer[pb.LogChunk]) error {
	f.recordCall("ReadLogs")
	if f.logs == nil {
		return missingHandlerError()
	}
	return f.logs(r, s)
}

// fakeNetwork serves fake servers on in-memory listeners, using each fake's name as its address.
// Dialing any other address fails.
type fakeNetwork struct {
	t  *testing.T
	mu sync.Mutex
	ln map[string]*bufconn.Listener

	conns []net.Conn // the client side of each connection
}

// closeConnections closes every open connection.
func (r *fakeNetwork) closeConnections() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, c := range r.conns {
		c.Close()
	}
	r.conns = nil
}

func newFakeNetwork(t *testing.T, fakes ...*fakeServer) *fakeNetwork {
	r := &fakeNetwork{t: t, ln: make(map[string]*bufconn.Listener)}
	for i, f := range fakes {
		if f.addr == "" {
			f.addr = fmt.Sprintf("server-%d", i)
		}
		r.startServer(f)
	}
	return r
}

// startServer serves a fake until the returned function is called or the test ends.
func (r *fakeNetwork) startServer(f *fakeServer) (stop func()) {
	ln := bufconn.Listen(1 << 16)
	s := grpc.NewServer()
	pb.RegisterClusterServiceServer(s, f)
	go s.Serve(ln)
	r.mu.Lock()
	r.ln[f.addr] = ln
	r.mu.Unlock()
	r.t.Cleanup(s.Stop)
	return func() {
		r.mu.Lock()
		delete(r.ln, f.addr)
		r.mu.Unlock()
		s.Stop()
	}
}

func (r *fakeNetwork) dial(addr string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			r.mu.Lock()
			ln := r.ln[addr]
			r.mu.Unlock()
			if ln == nil {
				return nil, errors.New("connection refused")
			}
			conn, err := ln.DialContext(ctx)
			if err == nil {
				r.mu.Lock()
				r.conns = append(r.conns, conn)
				r.mu.Unlock()
			}
			return conn, err
		}))
}

// newClient returns a client with sequential request IDs and instant backoffs, and a counter of
// those backoffs.
func (r *fakeNetwork) newClient(addrs ...string) (*client.Client, *int) {
	var mu sync.Mutex
	ids, waits := 0, new(int)
	c := client.New(addrs, r.dial,
		client.WithRequestIDs(func() string {
			mu.Lock()
			defer mu.Unlock()
			ids++
			return fmt.Sprintf("request-%d", ids)
		}),
		client.WithJitter(func() float64 { return 0 }),
		client.WithSleep(func(context.Context, time.Duration) {
			mu.Lock()
			defer mu.Unlock()
			*waits++
		}),
		client.WithLimits(2*time.Second, 5*time.Second))
	r.t.Cleanup(func() { c.Close() })
	return c, waits
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	t.Cleanup(cancel)
	return ctx
}

func errorOfKind(kind pb.ErrorKind) error { return fault.New(kind, "scripted %v", kind).Hint("a hint") }
