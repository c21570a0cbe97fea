// Package pools runs on the leader, and grows and shrinks node pools with an operator's commands.
//
// A host is recorded in the replicated state before its create command runs, and only the leader that has
// written the record runs that command. The command therefore runs at most once for each name. A host that
// does not join in time is deleted. The record remains until the delete command has succeeded, so every
// leader repeats that command, and no host is forgotten.
package pools

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/ctxtime"
	"llmos/server/scheduler"
)

const (
	scanInterval = 500 * time.Millisecond
	// scanCostFactor limits the simulations to a tenth of one core.
	scanCostFactor = 10
	// maxCommandsPerPool limits the create commands, and separately the delete commands, that run at once.
	maxCommandsPerPool = 32
	maxChangesPerScan  = 256
	hostSuffixLength   = 10
)

// Cluster is the leader's access to the cluster.
type Cluster struct {
	// ScanInterval is the shortest time between two scans. Zero selects the default.
	ScanInterval time.Duration

	State func() *state.State
	// Snapshot returns the input of a scheduling pass. The state is nil if leadership has ended.
	Snapshot     func() (*state.State, scheduler.Snapshot, scheduler.Policy)
	Now          func() time.Time // the cluster's time
	Propose      func(context.Context, ...*pb.Command) ([]*pb.Result, error)
	NewJoinToken func(pb.MemberRole, time.Duration) (string, *pb.JoinToken, error)
	ServerAddrs  func() []string
	Servers      func() []*pb.ServerStatus
	CommandDir   string
	Log          *slog.Logger
	// RunCommand replaces the commands in a simulation. token is empty for a deletion. It is nil on a server.
	RunCommand func(command []string, host, token string) error
}

// Manager sizes the pools during one leader term.
type Manager struct {
	cluster  Cluster
	idle     idleTimes
	demand   atomic.Pointer[demand]
	previous atomic.Pointer[demand] // of the scan before
	running  sync.Map               // set of the hosts whose command is running
}

// NewManager returns a manager that is not running yet.
func NewManager(c Cluster) *Manager { return &Manager{cluster: c} }

// Run manages the pools until ctx is canceled. Commands that are running continue until their timeout,
// because the next leader can use a host whose creation is complete.
func (m *Manager) Run(ctx context.Context) {
	interval := cmp.Or(m.cluster.ScanInterval, scanInterval)
	for pause := interval; ctxtime.Sleep(ctx, pause) == nil; {
		st := m.cluster.State()
		if pause = interval; len(slices.Collect(st.Pools())) == 0 || st.Cluster().GetPaused() {
			m.previous.Store(m.demand.Swap(nil))
			continue
		}
		start := time.Now()
		st, snapshot, policy := m.cluster.Snapshot()
		if st == nil {
			return
		}
		nowMS := m.cluster.Now().UnixMilli()
		next := planScan(st, snapshot, policy, m.idle, m.cluster.Servers(), nowMS)
		m.previous.Store(m.demand.Swap(&next.demand))
		m.idle = next.idle
		pause = max(pause, scanCostFactor*time.Since(start))
		changes := next.changes
		for p := range st.Pools() {
			changes = append(changes, m.advance(ctx, st, p, next.newHosts[p.Spec.Name], nowMS)...)
		}
		m.propose(ctx, changes[:min(len(changes), maxChangesPerScan)]...)
	}
}

// Explain returns the scheduler's explanation of a job, corrected for the hosts that the pools can add.
// x may be nil.
func (m *Manager) Explain(jobID string, x *pb.Explanation) *pb.Explanation {
	st, d := m.cluster.State(), m.demand.Load()
	job := st.Job(jobID)
	if d == nil || x.GetReason() == "" || job.GetState() != pb.JobState_JOB_STATE_PENDING {
		return x
	}
	return d.explain(st, jobID, job.Spec, x, m.cluster.Now().UnixMilli())
}

// AwaitsHosts reports whether a pending job will start on hosts that the pools add. The result stays
// true for one scan after the hosts have joined, which gives the scheduler time to place the job.
func (m *Manager) AwaitsHosts(jobID string) bool {
	return m.demand.Load().awaitsHosts(jobID) || m.previous.Load().awaitsHosts(jobID)
}

// advance starts the commands of a pool, and returns the changes for the hosts that did not join in time.
func (m *Manager) advance(ctx context.Context, st *state.State, p *pb.Pool, newHosts []*pb.PoolHostTrial, nowMS int64) (changes []*pb.ChangePool) {
	running := map[pb.PoolHostState]int{}
	var toDelete []*pb.PoolHost
	for h := range st.PoolHosts(p.Spec.Name) {
		switch _, busy := m.running.Load(h.Name); {
		case busy:
			running[h.State]++
		case h.State == pb.PoolHostState_POOL_HOST_STATE_DELETING && nowMS >= h.Failure.GetRetryMs():
			toDelete = append(toDelete, h)
		case h.State == pb.PoolHostState_POOL_HOST_STATE_STARTING && nowMS >= h.RequestedMs+state.PoolStartTimeoutMS(p.Spec):
			changes = append(changes, startFailed(h.Name, fmt.Sprintf("did not join within %s", timeoutOf(p.Spec))))
		}
	}
	for _, h := range toDelete[:min(len(toDelete), max(maxCommandsPerPool-running[pb.PoolHostState_POOL_HOST_STATE_DELETING], 0))] {
		m.start(h.Name, func() { m.deleteHost(ctx, h.Name) })
	}
	free := max(maxCommandsPerPool-running[pb.PoolHostState_POOL_HOST_STATE_STARTING], 0)
	m.createHosts(ctx, p.Spec, newHosts[:min(len(newHosts), free)])
	return changes
}

func (m *Manager) start(host string, work func()) {
	m.running.Store(host, true)
	go func() {
		defer m.running.Delete(host)
		work()
	}()
}

// createHosts records one host for each element of work, and starts the create command for each record
// that is known to be committed.
func (m *Manager) createHosts(ctx context.Context, spec *pb.PoolSpec, work []*pb.PoolHostTrial) {
	var changes []*pb.ChangePool
	var tokens []string
	for _, trial := range work {
		token, record, err := m.cluster.NewJoinToken(pb.MemberRole_MEMBER_ROLE_AGENT, timeoutOf(spec))
		if err != nil {
			m.cluster.Log.Error("failed to create a join token for a pool", "pool", spec.Name, "error", err)
			return
		}
		add := &pb.AddPoolHost{Name: state.PoolHostName(spec.Name, strings.ToLower(rand.Text()[:hostSuffixLength])), Token: record}
		// The pool can change before the record is committed.
		add.Commands = &pb.PoolCommands{CreateCommand: spec.CreateCommand, DeleteCommand: spec.DeleteCommand}
		add.Trial = trial
		changes, tokens = append(changes, &pb.ChangePool{Name: spec.Name, Change: &pb.ChangePool_AddHost{AddHost: add}}), append(tokens, token)
	}
	for i, result := range m.propose(ctx, changes...) {
		if host := changes[i].GetAddHost().Name; result.Fault == nil {
			m.start(host, func() {
				if err := m.run(ctx, spec, spec.CreateCommand, host, tokens[i]); err != nil {
					m.propose(ctx, startFailed(host, "was not created: "+err.Error()))
				}
			})
		}
	}
}

// deleteHost runs only the host's own delete command. The pool's current command may look in another
// zone, where it would succeed without deleting the host.
func (m *Manager) deleteHost(ctx context.Context, host string) {
	// The state from which the scan started can predate the end of the previous attempt.
	st := m.cluster.State()
	h := st.PoolHost(host)
	if h == nil || m.cluster.Now().UnixMilli() < h.Failure.GetRetryMs() {
		return
	}
	spec := st.Pool(h.Pool).Spec
	err := m.run(ctx, spec, state.PoolHostCommands(spec, h).DeleteCommand, host, "")
	change := &pb.ChangePool{Name: host, Change: &pb.ChangePool_Deleted{Deleted: true}}
	if err != nil {
		change.Change = &pb.ChangePool_DeleteFailed{DeleteFailed: "was not deleted: " + err.Error()}
	}
	m.propose(ctx, change)
}

// run runs a command for a host. token is empty for the delete command.
func (m *Manager) run(ctx context.Context, spec *pb.PoolSpec, command []string, host, token string) error {
	if m.cluster.RunCommand != nil {
		return m.cluster.RunCommand(command, host, token)
	}
	env := []string{"LLMOS_POOL=" + spec.Name, "LLMOS_POOL_HOST=" + host}
	if token != "" {
		env = append(env, "LLMOS_POOL_JOIN="+strings.Join(m.cluster.ServerAddrs(), ","), "LLMOS_POOL_TOKEN="+token)
	}
	m.cluster.Log.Info("running a pool command", "host", host, "command", command)
	err := runCommand(context.WithoutCancel(ctx), m.cluster.CommandDir, command, env, token, timeoutOf(spec))
	if err != nil {
		m.cluster.Log.Warn("pool command failed", "host", host, "command", command, "error", err)
		return fmt.Errorf("%s %w", command[0], err)
	}
	return nil
}

// propose commits changes, and returns their results or nil. The next scan repeats what is still needed.
func (m *Manager) propose(ctx context.Context, changes ...*pb.ChangePool) []*pb.Result {
	if len(changes) == 0 || ctx.Err() != nil {
		return nil
	}
	commands := make([]*pb.Command, len(changes))
	for i, c := range changes {
		commands[i] = &pb.Command{Op: &pb.Command_ChangePool{ChangePool: c}}
	}
	results, err := m.cluster.Propose(ctx, commands...)
	if err != nil {
		m.cluster.Log.Warn("failed to record a change of a pool", "name", changes[0].Name, "error", err)
		return nil
	}
	for i, r := range results {
		if r.Fault != nil {
			m.cluster.Log.Info("a change of a pool was rejected", "name", changes[i].Name, "error", fault.Of(r.Fault))
		}
	}
	return results
}

func startFailed(host, reason string) *pb.ChangePool {
	return &pb.ChangePool{Name: host, Change: &pb.ChangePool_StartFailed{StartFailed: reason}}
}

func timeoutOf(spec *pb.PoolSpec) time.Duration {
	return time.Duration(state.PoolStartTimeoutMS(spec)) * time.Millisecond
}
