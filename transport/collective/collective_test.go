package collective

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

	"llmos/test/harness/wait"
)

// testKey returns an attempt key that repeats the byte b.
func testKey(b byte) []byte {
	key := make([]byte, keyBytes)
	for i := range key {
		key[i] = b
	}
	return key
}

// newGroupConfigs returns one Config per rank for a group of the given size on loopback.
func newGroupConfigs(t testing.TB, world int) []Config {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	configs := make([]Config, world)
	for rank := range configs {
		configs[rank] = Config{Job: "charlm-1", Epoch: 1, Rank: rank, World: world, MasterAddr: "127.0.0.1",
			MasterPort: l.Addr().(*net.TCPAddr).Port, Key: testKey(7), JoinWithin: time.Minute, Stall: time.Minute}
	}
	configs[0].Listener = l
	return configs
}

// joinAllRanks joins all ranks concurrently, and returns each rank's Group.
func joinAllRanks(t testing.TB, configs []Config) []*Group {
	t.Helper()
	groups := make([]*Group, len(configs))
	errs := make([]error, len(configs))
	runConcurrently(len(configs), func(i int) { groups[i], errs[i] = Join(context.Background(), configs[i]) })
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { runConcurrently(len(groups), func(i int) { groups[i].Close() }) })
	return groups
}

// runConcurrently calls f concurrently for 0 to n-1, and waits for all calls to return.
func runConcurrently(n int, f func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { f(i) })
	}
	all.Wait()
}

// randomVectors returns one vector per rank. The floating-point sum of the vectors depends on the
// order of addition.
func randomVectors(seed uint64, world, n int) [][]float32 {
	r := rand.New(rand.NewPCG(seed, 1))
	out := make([][]float32, world)
	for rank := range out {
		out[rank] = make([]float32, n)
		for i := range out[rank] {
			out[rank][i] = float32(math.Ldexp(r.Float64()-0.5, r.IntN(40)-20))
		}
	}
	return out
}

// serialSum adds the vectors in rank order.
func serialSum(v [][]float32) []float32 {
	sum := append([]float32(nil), v[0]...)
	for _, x := range v[1:] {
		for i := range sum {
			sum[i] += x[i]
		}
	}
	return sum
}

func compareBits(a, b []float32) error {
	if len(a) != len(b) {
		return fmt.Errorf("the vector has %d elements, want %d", len(a), len(b))
	}
	for i := range a {
		if math.Float32bits(a[i]) != math.Float32bits(b[i]) {
			return fmt.Errorf("element %d of the result = %v, want %v", i, a[i], b[i])
		}
	}
	return nil
}

func TestAllReduceMatchesSerialSum(t *testing.T) {
	for world := 1; world <= 5; world++ {
		t.Run(fmt.Sprintf("world %d", world), func(t *testing.T) {
			t.Parallel()
			groups := joinAllRanks(t, newGroupConfigs(t, world))
			for round, n := range []int{0, 1, world - 1, world, 7, 1000, chunkElements, world*chunkElements + 3, 3*world*chunkElements - 1} {
				data := randomVectors(uint64(round), world, n)
				want := serialSum(data)
				errs := make([]error, world)
				runConcurrently(world, func(i int) {
					if errs[i] = groups[i].AllReduce(context.Background(), data[i]); errs[i] == nil {
						errs[i] = compareBits(data[i], want)
					}
				})
				if err := errors.Join(errs...); err != nil {
					t.Fatalf("AllReduce() of %d elements failed or differs from the serial sum: %v", n, err)
				}
			}
		})
	}
}

func TestBroadcastCopiesExactBits(t *testing.T) {
	const world = 4
	groups := joinAllRanks(t, newGroupConfigs(t, world))
	for root := range world {
		for _, n := range []int{0, 1, 3, 2*chunkElements + 5} {
			data := randomVectors(uint64(root), world, n)
			if n > 2 {
				data[root][0], data[root][1] = float32(math.Copysign(0, -1)), math.Float32frombits(0x7fc12345)
			}
			want := append([]float32(nil), data[root]...)
			errs := make([]error, world)
			runConcurrently(world, func(i int) {
				if errs[i] = groups[i].Broadcast(context.Background(), root, data[i]); errs[i] == nil {
					errs[i] = compareBits(data[i], want)
				}
			})
			if err := errors.Join(errs...); err != nil {
				t.Fatalf("Broadcast() from root %d of %d elements failed or changed the data: %v", root, n, err)
			}
		}
	}
	if err := groups[0].Broadcast(context.Background(), 4, nil); err == nil || err.Error() != "invalid broadcast root rank 4: must be from 0 to 3" {
		t.Errorf("Broadcast() with root 4 in a group of 4 returned %v, want an invalid root error", err)
	}
}

func TestAllGatherAndBarrierSucceedOnAllRanks(t *testing.T) {
	const world = 3
	groups := joinAllRanks(t, newGroupConfigs(t, world))
	errs := make([]error, world)
	runConcurrently(world, func(i int) {
		for range 5 {
			parts, err := groups[i].AllGather(context.Background(), []byte(strings.Repeat("x", i*1000)))
			if err != nil {
				errs[i] = err
				return
			}
			for rank, p := range parts {
				if len(p) != rank*1000 {
					errs[i] = fmt.Errorf("AllGather() on rank %d returned %d bytes from rank %d, want %d", i, len(p), rank, rank*1000)
					return
				}
			}
			if errs[i] = groups[i].Barrier(context.Background()); errs[i] != nil {
				return
			}
		}
	})
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	if _, err := groups[0].AllGather(context.Background(), make([]byte, GatherBytesMax+1)); err == nil {
		t.Error("AllGather() over GatherBytesMax succeeded, want an error")
	}
}

// TestEveryRankReportsWhichRankDied closes one rank's connections in the middle of a run. Every
// other rank's error must name that rank, even if a third rank reported the failure first.
func TestEveryRankReportsWhichRankDied(t *testing.T) {
	const world, dead = 4, 2
	groups := joinAllRanks(t, newGroupConfigs(t, world))
	errs := make([]error, world)
	runConcurrently(world, func(i int) {
		data := make([]float32, 3*chunkElements)
		for step := 1; ; step++ {
			if i == dead && step == 5 {
				for _, l := range groups[i].peers {
					if l != nil {
						l.raw.Close() // The kernel does this when a process is killed.
					}
				}
				return
			}
			if errs[i] = groups[i].AllReduce(context.Background(), data); errs[i] != nil {
				return
			}
		}
	})
	for i, err := range errs {
		if i == dead {
			continue
		}
		var rank *RankError
		if !errors.As(err, &rank) || rank.Rank != dead {
			t.Errorf("AllReduce() on rank %d returned %v, want a RankError for rank %d", i, err, dead)
			continue
		}
		if want := "rank 2 of job charlm-1 (epoch 1) closed its connection during all-reduce 5"; !strings.HasPrefix(err.Error(), want) {
			t.Errorf("AllReduce() on rank %d returned %q, want the prefix %q", i, err, want)
		}
		if again := groups[i].Barrier(context.Background()); again == nil || !strings.Contains(again.Error(), "rank 2") {
			t.Errorf("the next Barrier() on rank %d returned %v, want the same error about rank 2", i, again)
		}
	}
}

func TestCanceledRankIsNamedInPeerErrors(t *testing.T) {
	const world = 3
	groups := joinAllRanks(t, newGroupConfigs(t, world))
	ctx, cancel := context.WithCancel(context.Background())
	errs := make([]error, world)
	runConcurrently(world, func(i int) {
		if i == 0 {
			return // Rank 0 never joins the call.
		}
		local := context.Background()
		if i == 1 {
			local = ctx
			time.AfterFunc(10*time.Millisecond, cancel)
		}
		errs[i] = groups[i].AllReduce(local, make([]float32, 100))
	})
	for i := 1; i < world; i++ {
		if want := "rank 1 of job charlm-1 (epoch 1) gave up during all-reduce 1: context canceled"; errs[i] == nil || !strings.HasPrefix(errs[i].Error(), want) {
			t.Errorf("AllReduce() on rank %d returned %v, want %q", i, errs[i], want)
		}
	}
}

func TestUnresponsiveRankCausesStallTimeout(t *testing.T) {
	groups := joinAllRanks(t, newGroupConfigs(t, 2))
	groups[1].cfg.Stall = 50 * time.Millisecond
	err := groups[1].AllReduce(context.Background(), make([]float32, 100))
	if want := "rank 0 of job charlm-1 (epoch 1) did not respond for 50ms during all-reduce 1"; err == nil || err.Error() != want {
		t.Errorf("AllReduce() with an unresponsive rank returned %v, want %q", err, want)
	}
}

func TestMismatchedCollectiveCallsAreExplained(t *testing.T) {
	for _, c := range []struct {
		name string
		call func(g *Group) error
		want string
	}{
		{"length", func(g *Group) error { return g.AllReduce(context.Background(), make([]float32, 100+2*g.Rank())) }, "all ranks must pass"},
		{"operation", func(g *Group) error {
			if g.Rank() == 0 {
				return g.Barrier(context.Background())
			}
			return g.AllReduce(context.Background(), make([]float32, 100))
		}, "was out of sync during"},
	} {
		t.Run(c.name, func(t *testing.T) {
			groups := joinAllRanks(t, newGroupConfigs(t, 2))
			errs := make([]error, 2)
			runConcurrently(2, func(i int) { errs[i] = c.call(groups[i]) })
			for i, err := range errs {
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("the mismatched call on rank %d returned %v, want an error that contains %q", i, err, c.want)
				}
			}
		})
	}
}

func TestConcurrentCallsReturnErrBusy(t *testing.T) {
	groups := joinAllRanks(t, newGroupConfigs(t, 2))
	done := make(chan error, 1)
	go func() { done <- groups[0].Barrier(context.Background()) }()
	wait.For(t, "the first Barrier() call to start", groups[0].busy.Load)
	if err := groups[0].AllReduce(context.Background(), make([]float32, 1)); !errors.Is(err, ErrBusy) {
		t.Errorf("AllReduce() during another call returned %v, want ErrBusy", err)
	}
	if err := groups[0].Close(); !errors.Is(err, ErrBusy) {
		t.Errorf("Close() during a call returned %v, want ErrBusy", err)
	}
	if err := groups[1].Barrier(context.Background()); err != nil {
		t.Error(err)
	}
	if err := <-done; err != nil {
		t.Errorf("the first Barrier() returned %v after the rejected concurrent calls, want nil", err)
	}
	runConcurrently(2, func(i int) { groups[i].Close() })
	if err := groups[0].Barrier(context.Background()); !errors.Is(err, ErrClosed) {
		t.Errorf("Barrier() after Close() returned %v, want ErrClosed", err)
	}
}

func BenchmarkAllReduce(b *testing.B) {
	for _, c := range []struct{ world, n int }{{2, 1 << 16}, {4, 1 << 16}, {2, 4 << 20}, {4, 4 << 20}} {
		b.Run(fmt.Sprintf("world=%d/floats=%d", c.world, c.n), func(b *testing.B) {
			groups := joinAllRanks(b, newGroupConfigs(b, c.world))
			data := make([][]float32, c.world)
			for i := range data {
				data[i] = make([]float32, c.n)
			}
			b.SetBytes(int64(4 * c.n))
			b.ReportAllocs()
			for b.Loop() {
				runConcurrently(c.world, func(i int) {
					if err := groups[i].AllReduce(context.Background(), data[i]); err != nil {
						b.Error(err)
					}
				})
			}
		})
	}
}
