package serverconn

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// poolHarness is a test harness with an agent's ConnPool and the in-memory servers a, b and c.
// Server a is the leader, and a fourth server, d, is unreachable.
type poolHarness struct {
	*ConnPool
	servers map[string]*grpc.Server
	dialled atomic.Int64
	shown   atomic.Value
}

const keepWarmRound = 3 * minWarmDelay // One round is long enough for at least one pass of KeepWarm.

func newPoolHarness(t *testing.T, nodes uint32) *poolHarness {
	s, ports := &poolHarness{servers: map[string]*grpc.Server{}}, map[string]*bufconn.Listener{}
	for _, addr := range []string{"a", "b", "c"} {
		server, port := grpc.NewServer(), bufconn.Listen(1<<16)
		s.servers[addr], ports[addr] = server, port
		go func() { _ = server.Serve(port) }()
		t.Cleanup(server.Stop)
	}
	reach := func(ctx context.Context, addr string) (net.Conn, error) {
		if s.dialled.Add(1); ports[addr] == nil {
			return nil, errors.New("refused")
		}
		return ports[addr].DialContext(ctx)
	}
	s.shown.Store([]byte("old"))
	s.ConnPool = &ConnPool{ClientCerts: func() []byte { return s.shown.Load().([]byte) }, Dial: func(addr string) (*grpc.ClientConn, error) {
		return grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(reach))
	}}
	go s.KeepWarm(t.Context(), []string{"a", "b", "c", "d"}, "a", nodes)
	t.Cleanup(s.CloseAll)
	return s
}

// advanceAndCheckOpenConns advances the simulated clock by d, and checks that the pool then has
// connections to exactly the servers in want.
func (s *poolHarness) advanceAndCheckOpenConns(t *testing.T, d time.Duration, want ...string) {
	t.Helper()
	<-time.After(d)
	synctest.Wait()
	if got := slices.Sorted(slices.Values(s.ConnectedAddrs())); !slices.Equal(got, want) {
		t.Fatalf("ConnectedAddrs() = %v, want %v", got, want)
	}
}

func (s *poolHarness) reusesWarmConn(t *testing.T, addr string) bool {
	t.Helper()
	conn, err := s.Acquire(addr)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Release(conn, nil)
	return conn.GetState() == connectivity.Ready
}

func TestPoolKeepsWarmConnectionsToFollowers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newPoolHarness(t, MinNodesForWarmConns)
		s.advanceAndCheckOpenConns(t, minWarmDelay-time.Millisecond) // Other agents may still be reconnecting.
		s.advanceAndCheckOpenConns(t, keepWarmRound, "b", "c")
		if got := s.SortConnectedFirst([]string{"a", "name-of-b", "c", "d", "b"}); !slices.Equal(got, []string{"a", "c", "b", "name-of-b", "d"}) {
			t.Errorf("SortConnectedFirst() = %v, want [a c b name-of-b d]", got)
		}
		if !s.reusesWarmConn(t, "b") || s.reusesWarmConn(t, "b") || s.reusesWarmConn(t, "a") {
			t.Error("the pool reused the wrong connections, want b's warm connection reused once and a new one to a")
		}
		s.advanceAndCheckOpenConns(t, keepWarmRound, "b", "c")
	})
}

func TestPoolDropsBrokenOrOldCertificateConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newPoolHarness(t, MinNodesForWarmConns)
		s.advanceAndCheckOpenConns(t, keepWarmRound, "b", "c")
		s.shown.Store([]byte("new"))
		if s.reusesWarmConn(t, "b") {
			t.Error("the pool reused a connection with the old certificate, want a new connection")
		}
		s.advanceAndCheckOpenConns(t, keepWarmRound, "b", "c")
		s.servers["c"].Stop()
		s.advanceAndCheckOpenConns(t, 0, "b")
		before := s.dialled.Load()
		s.advanceAndCheckOpenConns(t, 10*minWarmDelay, "b")
		if tries := s.dialled.Load() - before; tries > 2*11 {
			t.Errorf("the pool dialed two unreachable servers %d times in ten intervals, want at most 22", tries)
		}
	})
}

func TestTimeoutOnPooledConnectionClosesAllPooledConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newPoolHarness(t, MinNodesForWarmConns)
		s.advanceAndCheckOpenConns(t, keepWarmRound, "b", "c")
		for _, c := range []struct {
			silent string
			left   []string
		}{{"d", []string{"b", "c"}}, {"b", nil}} {
			conn, err := s.Acquire(c.silent)
			if err != nil {
				t.Fatal(err)
			}
			s.ReportTimeout(conn)
			s.Release(conn, context.Canceled)
			s.advanceAndCheckOpenConns(t, 0, c.left...)
		}
	})
}

func TestConnectionIsReusedAfterNotLeaderError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newPoolHarness(t, MinNodesForWarmConns)
		s.advanceAndCheckOpenConns(t, keepWarmRound, "b", "c")
		for addr, kind := range map[string]pb.ErrorKind{"b": pb.ErrorKind_ERROR_KIND_NOT_LEADER, "c": pb.ErrorKind_ERROR_KIND_DENIED} {
			conn, err := s.Acquire(addr)
			if err != nil {
				t.Fatal(err)
			}
			s.Release(conn, fault.New(kind, "no session"))
		}
		s.advanceAndCheckOpenConns(t, 0, "b")
	})
}

func TestAgentKeepsNoStandbyConnectionsInSmallCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		newPoolHarness(t, MinNodesForWarmConns-1).advanceAndCheckOpenConns(t, keepWarmRound)
	})
}
