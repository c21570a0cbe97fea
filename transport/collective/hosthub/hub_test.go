package hosthub

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/transport/codec/gradient"
	"llmos/transport/collective"
)

// hostLayout is a test's assignment of ranks to hosts. hosts[i] lists the ranks on host i.
type hostLayout struct {
	t     testing.TB
	hosts [][]int
	world int
	addr  net.Listener
	key   []byte
}

// newHostLayout returns a placement of ranks on several simulated hosts, all of which run on this
// machine.
func newHostLayout(t testing.TB, hosts ...[]int) hostLayout {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	p := hostLayout{t: t, hosts: hosts, addr: l, key: make([]byte, 32)}
	for i := range p.key {
		p.key[i] = byte(rand.Int())
	}
	for _, ranks := range hosts {
		p.world += len(ranks)
	}
	return p
}

func (p hostLayout) rankConfig(host, rank int) config {
	c := config{Local: len(p.hosts[host]), Node: fmt.Sprint(host), Group: collective.Config{Job: "train-1", Epoch: 3, Rank: rank, World: p.world,
		MasterAddr: "127.0.0.1", MasterPort: p.addr.Addr().(*net.TCPAddr).Port, Key: p.key, JoinWithin: time.Minute, Stall: time.Minute}}
	if host == 0 {
		c.Group.Listener = p.addr
	}
	return c
}

// runOnAllRanks connects every rank and calls f for all ranks concurrently. It returns the errors,
// indexed by rank.
func (p hostLayout) runOnAllRanks(f func(m *Client) error) []error {
	errs := make([]error, p.world)
	var all sync.WaitGroup
	for host, ranks := range p.hosts {
		for i, rank := range ranks {
			all.Go(func() {
				m, err := newClient(context.Background(), p.rankConfig(host, rank), i == 0)
				if err != nil {
					errs[rank] = err
					return
				}
				defer m.Close()
				errs[rank] = f(m)
			})
		}
	}
	all.Wait()
	return errs
}

// rankInputVector returns a rank's input vector. The floating-point sum of the ranks' vectors
// depends on the order of addition.
func rankInputVector(rank, n int) []float32 {
	r := rand.New(rand.NewPCG(uint64(rank), 7))
	v := make([]float32, n)
	for i := range v {
		v[i] = float32(math.Ldexp(r.Float64()-0.5, r.IntN(20)-10))
	}
	return v
}

// expectedSum adds the ranks' vectors in the same order as the hubs: first within each host, then
// across hosts.
func (p hostLayout) expectedSum(n int) []float32 {
	var total []float32
	for _, ranks := range p.hosts {
		var part []float32
		for _, rank := range ranks {
			if v := rankInputVector(rank, n); part == nil {
				part = v
			} else {
				gradient.Add(part, v)
			}
		}
		if total == nil {
			total = part
		} else {
			gradient.Add(total, part)
		}
	}
	return total
}

func compareBits(got, want []float32) error {
	for i := range want {
		if math.Float32bits(got[i]) != math.Float32bits(want[i]) {
			return fmt.Errorf("element %d of the result = %v, want %v", i, got[i], want[i])
		}
	}
	return nil
}

func TestCollectivesAreCorrectForEveryHostLayout(t *testing.T) {
	for _, hosts := range [][][]int{{{0}}, {{0, 1, 2, 3, 4}}, {{0, 1}, {2, 3}}, {{0, 3}, {1}, {2, 4, 5}}} {
		t.Run(fmt.Sprint(hosts), func(t *testing.T) {
			p := newHostLayout(t, hosts...)
			err := errors.Join(p.runOnAllRanks(func(m *Client) error {
				for _, n := range []int{1, 1000, 5*stripeElements + 3} {
					if err := p.checkResultsOfAllCollectives(m, n*p.world); err != nil {
						return fmt.Errorf("collectives on rank %d with %d elements: %w", m.rank, n*p.world, err)
					}
				}
				return m.Barrier(context.Background())
			})...)
			if err != nil {
				t.Fatal(err)
			}
		})
	}
}

// checkResultsOfAllCollectives runs and checks every collective on a vector of n elements, split equally
// among the ranks.
func (p hostLayout) checkResultsOfAllCollectives(m *Client, n int) error {
	ctx, want, part := context.Background(), p.expectedSum(n), n/p.world
	v, err := m.AllocateVector(n)
	if err != nil {
		return err
	}
	for range 2 {
		copy(v, rankInputVector(m.rank, n))
		if err := errors.Join(m.AllReduce(ctx, v, gradient.Exact, nil), compareBits(v, want)); err != nil {
			return fmt.Errorf("AllReduce() failed or returned a wrong sum: %w", err)
		}
	}
	copy(v, rankInputVector(m.rank, n))
	mine := [2]int{m.rank * part, (m.rank + 1) * part}
	if err := errors.Join(m.ReduceScatter(ctx, v), compareBits(v[mine[0]:mine[1]], want[mine[0]:mine[1]])); err != nil {
		return fmt.Errorf("ReduceScatter() failed or returned a wrong sum: %w", err)
	}
	if err := errors.Join(m.AllGather(ctx, v), compareBits(v, want)); err != nil {
		return fmt.Errorf("AllGather() failed or returned wrong data: %w", err)
	}
	for root := range p.world {
		copy(v, rankInputVector(m.rank, n))
		if err := errors.Join(m.Broadcast(ctx, root, v), compareBits(v, rankInputVector(root, n))); err != nil {
			return fmt.Errorf("Broadcast() from rank %d failed or returned wrong data: %w", root, err)
		}
	}
	return nil
}

// TestLossyAllReduceIsIdenticalOnAllRanks uses a lossy codec between hosts. All ranks must get
// identical bits, and the residuals must account for the error.
func TestLossyAllReduceIsIdenticalOnAllRanks(t *testing.T) {
	p := newHostLayout(t, []int{0, 1}, []int{2, 3})
	const n = 300_000
	results, residuals := make([][]float32, p.world), make([][]float32, p.world)
	err := errors.Join(p.runOnAllRanks(func(m *Client) error {
		v, err1 := m.AllocateVector(n)
		r, err2 := m.AllocateVector(n)
		if err := errors.Join(err1, err2); err != nil {
			return err
		}
		copy(v, rankInputVector(m.rank, n))
		if err := m.AllReduce(context.Background(), v, gradient.Int8, r); err != nil {
			return err
		}
		results[m.rank], residuals[m.rank] = append([]float32(nil), v...), append([]float32(nil), r...)
		return nil
	})...)
	if err != nil {
		t.Fatal(err)
	}
	want := p.expectedSum(n)
	for rank := range results {
		if err := compareBits(results[rank], results[0]); err != nil {
			t.Fatalf("the AllReduce() result on rank %d differs from rank 0: %v", rank, err)
		}
	}
	for i, w := range want {
		if got := results[0][i] + residuals[0][i] + residuals[2][i]; math.Abs(float64(got-w)) > 1e-2 {
			t.Fatalf("element %d plus its residuals = %v, want %v", i, got, w)
		}
	}
}

// TestDeadRankIsReportedImmediately kills a rank, on the same host or on another one, while the
// other ranks wait for it.
func TestDeadRankIsReportedImmediately(t *testing.T) {
	for _, c := range []struct {
		hosts [][]int
		dead  int
	}{{[][]int{{0, 1, 2}}, 2}, {[][]int{{0, 1}, {2, 3}}, 2}, {[][]int{{0, 1}, {2, 3}}, 3}} {
		p, hosts, dead := newHostLayout(t, c.hosts...), c.hosts, c.dead
		errs := p.runOnAllRanks(func(m *Client) error {
			v, err := m.AllocateVector(1000)
			for step := 0; err == nil; step++ {
				if m.rank == dead && step == 3 {
					m.err = errors.New("killed")
					unix.Shutdown(int(connFD(m.conn)), unix.SHUT_RDWR) // The kernel does this when a process is killed.
					return nil
				}
				err = m.AllReduce(context.Background(), v, gradient.Exact, nil)
			}
			return err
		})
		for rank, err := range errs {
			if rank == dead {
				continue
			}
			var f *AbortError
			if !errors.As(err, &f) || f.Rank != dead || !strings.HasPrefix(f.Text, fmt.Sprintf("rank %d of job train-1 (epoch 3) closed its connection during", dead)) {
				t.Errorf("hosts %v: rank %d received the error %v, want an AbortError that rank %d closed its connection", hosts, rank, err, dead)
			}
		}
	}
}

// TestAbortReasonReachesRankWithUnreadRequests checks that a rank learns why the hub aborted even
// if the hub has not yet read that rank's requests.
func TestAbortReasonReachesRankWithUnreadRequests(t *testing.T) {
	p, requested := newHostLayout(t, []int{0, 1}), make(chan struct{})
	errs := p.runOnAllRanks(func(m *Client) error {
		if m.rank == 1 {
			<-requested
			m.err = errors.New("killed")
			return nil
		}
		for range maxPendingRequests + 10 {
			m.conn.Write(request{Kind: kindCollective, Operation: opBarrier}.encode())
		}
		close(requested)
		_, err := m.awaitReply(context.Background(), statusDone)
		return err
	})
	if f := (*AbortError)(nil); !errors.As(errs[0], &f) || f.Rank != 1 {
		t.Errorf("rank 0 received the error %v, want an AbortError for rank 1", errs[0])
	}
}

// TestMemoryCanBeReleasedBetweenQueuedCollectives covers a rank that queues several requests before
// the other ranks have made their first.
func TestMemoryCanBeReleasedBetweenQueuedCollectives(t *testing.T) {
	p, requested := newHostLayout(t, []int{0, 1}), make(chan struct{})
	barrier := request{Kind: kindCollective, Operation: opBarrier}.encode()
	err := errors.Join(p.runOnAllRanks(func(m *Client) error {
		if m.rank == 1 {
			<-requested
			return errors.Join(m.Barrier(t.Context()), m.Barrier(t.Context()))
		}
		for _, r := range [][]byte{barrier, request{Kind: kindUnmap, Segment: 7}.encode(), barrier} {
			if _, err := m.conn.Write(r); err != nil {
				return err
			}
		}
		close(requested)
		_, first := m.awaitReply(t.Context(), statusDone)
		_, second := m.awaitReply(t.Context(), statusDone)
		return errors.Join(first, second)
	})...)
	if err != nil {
		t.Error(err)
	}
}

func connFD(c *net.UnixConn) (fd uintptr) {
	raw, err := c.SyscallConn()
	if err != nil {
		panic(err)
	}
	raw.Control(func(f uintptr) { fd = f })
	return fd
}

func TestMismatchedVectorLengthsAreReported(t *testing.T) {
	p := newHostLayout(t, []int{0, 1})
	for _, err := range p.runOnAllRanks(func(m *Client) error {
		v, err := m.AllocateVector(10)
		if err != nil {
			return err
		}
		return m.AllReduce(context.Background(), v[:10-m.rank], gradient.Exact, nil)
	}) {
		if want := "rank 1 of job train-1 (epoch 3) was out of sync during collective 0: that rank is in all-reduce of 9 elements (codec 0, root 0, scale 1), but rank 0 is in all-reduce of 10 elements (codec 0, root 0, scale 1)"; err == nil || err.Error() != want {
			t.Errorf("AllReduce() with mismatched lengths returned %v, want %q", err, want)
		}
	}
}

// TestHubRejectsUnauthenticatedClients checks that knowing the name of the hub's socket is not
// enough to join, because every process on the host can see that name.
func TestHubRejectsUnauthenticatedClients(t *testing.T) {
	p := newHostLayout(t, []int{0, 1})
	c := p.rankConfig(0, 0)
	c.Group.JoinWithin = 300 * time.Millisecond
	h, err := Listen(c)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- h.Serve(context.Background()) }()
	name, _ := socketName(c.Group.Key, c.Node)
	conn, err := net.DialUnix("unixpacket", nil, &net.UnixAddr{Name: name, Net: "unixpacket"})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if err := clientHandshake(conn, p.key[:31], 1); err == nil || !strings.Contains(err.Error(), "does not have the attempt's key") {
		t.Errorf("clientHandshake() with a wrong key returned %v, want an error about the attempt's key", err)
	}
	if err := <-ended; err == nil || !strings.Contains(err.Error(), "only ranks [] connected within 300ms") {
		t.Errorf("Serve() returned %v, want an error that no rank connected within 300ms", err)
	}
}

func FuzzRequest(f *testing.F) {
	f.Add(request{Kind: kindCollective, Operation: opAllReduce, Count: 7, Scale: 0.5}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := decodeRequest(b); err == nil && r.Kind == kindCollective && r.Count > collective.ElementsMax {
			t.Fatalf("decodeRequest() accepted %+v, want an error for more than ElementsMax elements", r)
		}
	})
}

func BenchmarkAllReduce(b *testing.B) {
	for _, world := range []int{2, 4, 8} {
		for _, n := range []int{1 << 10, 8 << 20} {
			b.Run(fmt.Sprintf("world=%d/floats=%d", world, n), func(b *testing.B) {
				ranks := make([]int, world)
				for i := range ranks {
					ranks[i] = i
				}
				b.SetBytes(int64(4 * n))
				from := sync.OnceFunc(b.ResetTimer)
				err := errors.Join(newHostLayout(b, ranks).runOnAllRanks(func(m *Client) error {
					v, err := m.AllocateVector(n)
					err = errors.Join(err, m.AllReduce(context.Background(), v, gradient.Exact, nil))
					from()
					for i := 0; i < b.N && err == nil; i++ {
						err = m.AllReduce(context.Background(), v, gradient.Exact, nil)
					}
					return err
				})...)
				if err != nil {
					b.Fatal(err)
				}
			})
		}
	}
}

// TestUnlinkedShmFileWorksAsSharedMemory covers the fallback for kernels without memfd_create.
func TestUnlinkedShmFileWorksAsSharedMemory(t *testing.T) {
	fd, err := createUnlinkedShmFile()
	if err != nil {
		t.Fatal(err)
	}
	const floats = 1000
	if err := unix.Ftruncate(fd, 4*floats); err != nil {
		t.Fatal(err)
	}
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil || st.Nlink != 0 {
		t.Errorf("the shared memory file has %d links (error %v), want 0", st.Nlink, err)
	}
	s, err := mapSegment(fd, 4*floats)
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	if v, err := s.floatsAt(0, floats); err != nil || len(v) != floats {
		t.Errorf("floatsAt() returned %d values (error %v), want %d", len(v), err, floats)
	}
}
