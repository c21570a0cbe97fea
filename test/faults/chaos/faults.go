package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/test/harness/rig"
)

// faultKind is a type of fault. Its inject function injects the fault and returns a function that
// heals it.
type faultKind struct {
	name         string
	needsNetwork bool          // requires a network namespace per process
	needsLimits  bool          // requires cgroups that enforce memory limits
	needsDisks   bool          // requires a full run, in which each process has an ext4 disk
	maxDuration  time.Duration // if zero, maxFaultDuration applies
	inject       func(b *injector) (mend func() error, err error)
}

// faultKinds returns the faults that this environment supports.
func faultKinds(o options) []faultKind {
	var out []faultKind
	for _, k := range allFaults {
		if (o.isolated || !k.needsNetwork) && (o.isolated && o.isFullRun() || !k.needsDisks) && (!k.needsLimits || canEnforceLimits()) {
			out = append(out, k)
		}
	}
	return out
}

var allFaults = []faultKind{
	{name: "kill_leader", inject: func(b *injector) (func() error, error) { return b.kill(b.leader()) }},
	{name: "kill_server", inject: func(b *injector) (func() error, error) { return b.kill(b.randomServer()) }},
	{name: "pause_server", maxDuration: maxServerOutage, inject: func(b *injector) (func() error, error) { return b.pause(b.randomServer()) }},
	{name: "restart_server", inject: func(b *injector) (func() error, error) { return b.restart(b.randomServer()) }},
	{name: "kill_agent", maxDuration: maxLongFaultDuration, inject: func(b *injector) (func() error, error) { return b.kill(b.randomAgent()) }},
	{name: "pause_agent", maxDuration: maxLongFaultDuration, inject: func(b *injector) (func() error, error) { return b.pause(b.randomAgent()) }},
	{name: "lose_host", maxDuration: maxLongFaultDuration, inject: func(b *injector) (func() error, error) { return b.loseHost(b.randomAgent()) }},
	{name: "isolate_leader", needsNetwork: true, maxDuration: maxServerOutage, inject: func(b *injector) (func() error, error) { return b.isolate(b.leader()) }},
	{name: "one_way_partition", needsNetwork: true, maxDuration: maxServerOutage, inject: func(b *injector) (func() error, error) { return b.partitionOneWay() }},
	{name: "full_disk", needsNetwork: true, inject: func(b *injector) (func() error, error) { return b.fillDisk(b.randomAgent()) }},
	{name: "copied_host", needsNetwork: true, inject: func(b *injector) (func() error, error) { return b.cloneHost(b.randomAgent()) }},
	{name: "memory_taken", needsNetwork: true, needsLimits: true, inject: func(b *injector) (func() error, error) { return b.exhaustMemory(b.randomAgent()) }},
	{name: "rotate_keys", inject: (*injector).rotateKeys},
	{name: "restart_starting", inject: func(b *injector) (func() error, error) { return b.restartDuringTaskStart(b.randomAgent()) }},
	{name: "power_cut_agent", needsDisks: true, maxDuration: maxLongFaultDuration, inject: func(b *injector) (func() error, error) { return b.cutPower(b.randomAgent()) }},
	{name: "power_cut_cluster", needsDisks: true, inject: func(b *injector) (func() error, error) {
		return b.cutPower(slices.Concat(b.cluster.Servers, b.cluster.Agents)...)
	}},
	{name: "flip_in_content", needsDisks: true, inject: func(b *injector) (func() error, error) { return b.flipBitInContent(b.randomAgent()) }},
	{name: "flip_in_journal", needsDisks: true, inject: func(b *injector) (func() error, error) { return b.flipBitInJournal(b.randomAgent()) }},
	{name: "flip_in_archive", needsDisks: true, inject: func(b *injector) (func() error, error) { return b.flipBitInArchive(b.randomServer()) }},
}

const (
	minFaultDuration     = 300 * time.Millisecond
	maxFaultDuration     = 1800 * time.Millisecond
	maxServerOutage      = 4200 * time.Millisecond // six election timeouts, so most outages of a leader cause an election
	maxLongFaultDuration = 7 * time.Second         // longer than lostAfterMS, so the node's tasks are sometimes declared lost
	minPause             = 200 * time.Millisecond
	maxPause             = 900 * time.Millisecond
)

// injector injects one fault at a time and heals each fault before the next.
type injector struct {
	cluster   *rig.Cluster
	net       *network
	load      *workload
	rng       *rand.Rand
	counts    map[string]int
	kinds     []faultKind
	remaining []faultKind // kinds left in the current round; a round has each kind once

	damaged    map[string]bool // digests of the content in which a bit was flipped
	requests   int             // number of jobs that faults have submitted
	violations []string
}

func newInjector(c *rig.Cluster, n *network, l *workload, rng *rand.Rand, kinds []faultKind) *injector {
	return &injector{cluster: c, net: n, load: l, rng: rng, counts: map[string]int{}, damaged: map[string]bool{}, kinds: kinds}
}

func (in *injector) addViolation(format string, args ...any) {
	in.violations = append(in.violations, fmt.Sprintf(format, args...))
}

// nextRequestID returns a new request ID for a job that a fault submits.
func (in *injector) nextRequestID() string {
	in.requests++
	return fmt.Sprintf("chaos-%d-fault-%d", in.load.seed, in.requests)
}

// checkAlive records a violation for each process that is not running, and restarts the process.
// Between faults, a stopped process must have exited on its own.
func (in *injector) checkAlive(after string) {
	for _, p := range slices.Concat(in.cluster.Servers, in.cluster.Agents) {
		if p.Pid() == 0 {
			in.addViolation("process %s exited unexpectedly after %s, want it running; log: %s", p.Name, after, p.LogTail())
			if err := p.Start(); err != nil {
				fmt.Println("chaos: start again:", err)
			}
		}
	}
}

// run injects and heals faults in rounds. It returns at the end of a round, once the given duration
// has passed and the given minimum number of rounds is complete.
func (in *injector) run(ctx context.Context, long time.Duration, least int) {
	rounds := 0
	for end := time.Now().Add(long); ctx.Err() == nil && (time.Now().Before(end) || len(in.remaining) > 0 || rounds < least); {
		if len(in.remaining) == 0 {
			rounds++
		}
		kind := in.next()
		mend, err := kind.inject(in)
		if err != nil {
			fmt.Printf("chaos: %s: %v\n", kind.name, err)
			in.remaining = append(in.remaining, kind)
			_ = ctxtime.Sleep(ctx, minPause)
			continue
		}
		in.counts[kind.name]++
		_ = ctxtime.Sleep(ctx, in.randomDuration(minFaultDuration, cmp.Or(kind.maxDuration, maxFaultDuration)))
		if err := mend(); err != nil {
			fmt.Printf("chaos: mend %s: %v\n", kind.name, err)
		}
		_ = ctxtime.Sleep(ctx, in.randomDuration(minPause, maxPause))
		in.checkAlive(kind.name)
	}
}

// next draws a kind without replacement, so that all kinds occur equally often.
func (in *injector) next() faultKind {
	if len(in.remaining) == 0 {
		in.remaining = append(in.remaining, in.kinds...)
		in.rng.Shuffle(len(in.remaining), func(i, j int) { in.remaining[i], in.remaining[j] = in.remaining[j], in.remaining[i] })
	}
	kind := in.remaining[0]
	in.remaining = in.remaining[1:]
	return kind
}

func (in *injector) randomDuration(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(in.rng.Int64N(int64(hi-lo)))
}

func (in *injector) randomServer() *rig.Process { return in.cluster.Servers[in.rng.IntN(servers)] }
func (in *injector) randomAgent() *rig.Process  { return in.cluster.Agents[in.rng.IntN(agents)] }

// leader returns the current leader, or nil if the leader is unknown.
func (in *injector) leader() *rig.Process {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	p, err := in.cluster.Leader(ctx)
	if err != nil {
		return nil
	}
	return p
}

func (in *injector) kill(p *rig.Process) (func() error, error) {
	if p == nil {
		return nil, fmt.Errorf("cannot inject the fault: the cluster has no leader")
	}
	p.Kill()
	return p.Start, nil
}

func (in *injector) restart(p *rig.Process) (func() error, error) {
	p.Stop(5 * time.Second)
	return p.Start, nil
}

func (in *injector) pause(p *rig.Process) (func() error, error) {
	if err := p.Signal(syscall.SIGSTOP); err != nil {
		return nil, err
	}
	return func() error { return p.Signal(syscall.SIGCONT) }, nil
}

func (in *injector) loseHost(p *rig.Process) (func() error, error) {
	p.KillHost()
	return p.Start, nil
}

// isolate partitions a server from all other servers and agents in both directions. Clients can
// still reach the server.
func (in *injector) isolate(p *rig.Process) (func() error, error) {
	if p == nil {
		return nil, fmt.Errorf("cannot inject the fault: the cluster has no leader")
	}
	var cuts [][2]string
	mine := in.hostNameOf(p)
	for _, other := range in.hostNames() {
		if other != mine {
			cuts = append(cuts, [2]string{mine, other}, [2]string{other, mine})
		}
	}
	return in.net.heal, in.net.cut(cuts...)
}

// partitionOneWay drops the packets that one server sends to the other servers. The server still
// receives their packets.
func (in *injector) partitionOneWay() (func() error, error) {
	from := hostName("server", in.rng.IntN(servers))
	if leader := in.leader(); leader != nil && in.rng.IntN(2) == 0 {
		from = in.hostNameOf(leader)
	}
	var cuts [][2]string
	for i := range servers {
		if to := hostName("server", i); to != from {
			cuts = append(cuts, [2]string{from, to})
		}
	}
	return in.net.heal, in.net.cut(cuts...)
}

func (in *injector) hostNames() []string {
	var out []string
	for i := range servers {
		out = append(out, hostName("server", i))
	}
	for i := range agents {
		out = append(out, hostName("agent", i))
	}
	return out
}

func (in *injector) hostNameOf(p *rig.Process) string {
	for i, s := range in.cluster.Servers {
		if s == p {
			return hostName("server", i)
		}
	}
	for i, a := range in.cluster.Agents {
		if a == p {
			return hostName("agent", i)
		}
	}
	return ""
}

// healAll removes all partitions, resumes paused processes and restarts stopped processes.
func (in *injector) healAll() {
	if in.net.isolated {
		if err := in.net.heal(); err != nil {
			fmt.Println("chaos: heal:", err)
		}
	}
	for _, p := range append(append([]*rig.Process{}, in.cluster.Servers...), in.cluster.Agents...) {
		_ = p.Signal(syscall.SIGCONT)
		if p.Pid() == 0 {
			if err := p.Start(); err != nil {
				fmt.Println("chaos: heal:", err)
			}
		}
	}
}

// leaderWatch counts leader changes by polling the Raft term.
type leaderWatch struct {
	cancel  context.CancelFunc
	changes chan int
}

func watchLeader(ctx context.Context, c *rig.Cluster) *leaderWatch {
	ctx, cancel := context.WithCancel(ctx)
	w := &leaderWatch{cancel: cancel, changes: make(chan int, 1)}
	go func() {
		seen, lastTerm := 0, uint64(0)
		for ctx.Err() == nil {
			if term, err := c.Term(ctx); err == nil && term > lastTerm {
				if lastTerm > 0 {
					seen++
				}
				lastTerm = term
			}
			_ = ctxtime.Sleep(ctx, 100*time.Millisecond)
		}
		w.changes <- seen
	}()
	return w
}

func (w *leaderWatch) stop() int {
	w.cancel()
	return <-w.changes
}
