package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/test/bench/simagent"
	"llmos/test/harness/rig"
)

// results holds the measurements for one agent count. The JSON names include the units.
type results struct {
	Agents     int     `json:"agents"`
	IdleCPU    float64 `json:"idle_leader_cores"`
	OthersCPU  float64 `json:"idle_follower_cores"`
	IdleMiB    float64 `json:"idle_leader_mib"`
	OthersMiB  float64 `json:"idle_follower_mib"`
	FillS      float64 `json:"tasks_started_s"`
	FillCPU    float64 `json:"tasks_started_leader_cpu_s"`
	TaskMS     float64 `json:"task_leader_cpu_ms"`
	TasksCPU   float64 `json:"tasks_leader_cores"`
	TasksMiB   float64 `json:"tasks_leader_mib"`
	BackHalfS  float64 `json:"half_back_s"`
	BackS      float64 `json:"all_back_s"`
	BackCPU    float64 `json:"all_back_leader_cpu_s"`
	OtherCPU   float64 `json:"all_back_follower_cpu_s"`
	Asked      float64 `json:"servers_asked_per_agent"`
	Elections  float64 `json:"needless_elections"`
	FollowsMiB float64 `json:"new_leader_mib"`
}

type meter struct {
	o       options
	cluster *rig.Cluster
	fleet   fleet
	agents  int
	jobs    int
}

// cpuBaseline records the servers' CPU time at the start of a measurement.
type cpuBaseline struct {
	at     time.Time
	leader *rig.Process
	before map[*rig.Process]int64
}

func (m *meter) newBaseline(leader *rig.Process) cpuBaseline {
	w := cpuBaseline{at: time.Now(), leader: leader, before: map[*rig.Process]int64{}}
	for _, s := range m.cluster.Servers {
		w.before[s] = s.CPUTicks()
	}
	return w
}

// seconds returns the CPU seconds used since the baseline by the leader and by the busiest running
// follower.
func (b cpuBaseline) seconds() (leader, other float64) {
	for s, before := range b.before {
		took := float64(s.CPUTicks()-before) / ticksPerS
		if s == b.leader {
			leader = took
		} else {
			other = max(other, took)
		}
	}
	return leader, other
}

// measureIdle observes the servers for o.idle. It returns the CPU cores used by the leader and by
// the busiest follower, and the leader's memory in MiB.
func (m *meter) measureIdle(ctx context.Context, name string) (leader, other, mem float64, err error) {
	p, err := m.cluster.Leader(ctx)
	if err != nil {
		return 0, 0, 0, err
	}
	w := m.newBaseline(p)
	if m.o.profile != "" {
		if err := m.profile(ctx, fmt.Sprintf("%s-%d", name, m.agents)); err != nil {
			return 0, 0, 0, err
		}
	}
	if err := ctxtime.Sleep(ctx, m.o.idle-time.Since(w.at)); err != nil {
		return 0, 0, 0, err
	}
	leader, other = w.seconds()
	passed := time.Since(w.at).Seconds()
	return leader / passed, other / passed, float64(p.MemoryRSS()) / mib, nil
}

// profile saves CPU and heap profiles of the leader.
func (m *meter) profile(ctx context.Context, name string) error {
	status, err := m.cluster.Status(ctx)
	if err != nil {
		return err
	}
	for _, kind := range []string{"cpu", "heap"} {
		if _, err := m.cluster.Run(ctx, "debug", "profile", status.LeaderId, "--kind", kind, "--out", filepath.Join(m.o.profile, name+"."+kind)); err != nil {
			return err
		}
	}
	return nil
}

// startProfile profiles the leader in the background if profiling is enabled. The returned function
// waits for the profiles.
func (m *meter) startProfile(ctx context.Context, name string) (wait func()) {
	var profiled sync.WaitGroup
	if m.o.profile != "" {
		profiled.Go(func() {
			if err := m.profile(ctx, fmt.Sprintf("%s-%d", name, m.agents)); err != nil {
				fmt.Fprintln(os.Stderr, err)
			}
		})
	}
	return profiled.Wait
}

// measure runs all phases with the given number of agents. It also counts the elections other than
// the one caused by killing the leader.
func (m *meter) measure(ctx context.Context, agents int) (results, error) {
	before, err := m.cluster.Status(ctx)
	if err != nil {
		return results{}, err
	}
	f, err := m.runPhases(ctx, agents)
	if err != nil {
		return f, err
	}
	after, err := m.cluster.Status(ctx)
	f.Elections = float64(after.GetTerm()) - float64(before.Term) - 1
	return f, err
}

func (m *meter) runPhases(ctx context.Context, agents int) (f results, err error) {
	f.Agents, m.agents = agents, agents
	there, err := m.fleet.await(ctx, "agents to be told what to run, and to connect to the other servers", workerRequest{Agents: agents},
		func(t simagent.Status) bool { return t.Settled == agents && t.Warm == agents })
	if err != nil {
		return f, err
	}
	fmt.Fprintf(os.Stderr, "%d agents are there\n", agents)
	if f.IdleCPU, f.OthersCPU, f.IdleMiB, err = m.measureIdle(ctx, "idle"); err != nil {
		return f, err
	}
	fmt.Fprintf(os.Stderr, "they take %.3f cores and %.0f MiB of the leader\n", f.IdleCPU, f.IdleMiB)
	leader, err := m.cluster.Leader(ctx)
	if err != nil {
		return f, err
	}
	for _, s := range m.cluster.Servers {
		if s != leader {
			f.OthersMiB = max(f.OthersMiB, float64(s.MemoryRSS())/mib)
		}
	}
	w, profiled := m.newBaseline(leader), m.startProfile(ctx, "fill")
	if err = m.startTasks(ctx, there.Running); err != nil {
		return f, err
	}
	f.FillS = time.Since(w.at).Seconds()
	f.FillCPU, _ = w.seconds()
	f.TaskMS = 1000 * (f.FillCPU - f.IdleCPU*f.FillS) / float64(agents*m.o.tasks-there.Running)
	profiled()
	fmt.Fprintf(os.Stderr, "%d tasks run\n", agents*m.o.tasks)
	if f.TasksCPU, _, f.TasksMiB, err = m.measureIdle(ctx, "tasks"); err != nil {
		return f, err
	}
	return f, m.measureFailover(ctx, leader, &f)
}

// measureFailover kills the leader and measures the time until every agent has received its desired
// set from the new leader.
func (m *meter) measureFailover(ctx context.Context, leader *rig.Process, f *results) error {
	before, err := m.fleet.query(workerRequest{Not: leader.Addr})
	if err == nil && before.Settled > 0 {
		err = fmt.Errorf("%d agents are with another server: the leader was lost before it could be killed", before.Settled)
	}
	if err != nil {
		return err
	}
	leader.Kill()
	w := m.newBaseline(nil)
	defer m.startProfile(ctx, "back")()
	back := workerRequest{Not: leader.Addr}
	if _, err := m.fleet.await(ctx, "half of the agents to come back", back, func(t simagent.Status) bool { return t.Settled >= f.Agents/2 }); err != nil {
		return err
	}
	f.BackHalfS = time.Since(w.at).Seconds()
	after, err := m.fleet.await(ctx, "all agents to come back", back, func(t simagent.Status) bool { return t.Settled == f.Agents })
	if err != nil {
		return err
	}
	f.BackS = time.Since(w.at).Seconds()
	f.Asked = float64(after.Attempts-before.Attempts) / float64(f.Agents)
	next, err := m.cluster.Leader(ctx)
	if err != nil {
		return err
	}
	w.leader = next
	f.BackCPU, f.OtherCPU = w.seconds()
	f.FollowsMiB = float64(next.MemoryRSS()) / mib
	if err := leader.Start(); err != nil {
		return err
	}
	return m.cluster.WaitReady(ctx)
}

// printResults prints the results for both agent counts and the growth factor of each cost.
func printResults(few, many results) {
	fmt.Printf("%-52s %10d %10d   grows by\n", "agents", few.Agents, many.Agents)
	for _, row := range []struct {
		what, unit string
		few, many  float64
	}{
		{"idle: processor time of the leader", "cores", few.IdleCPU, many.IdleCPU},
		{"idle: processor time of another server", "cores", few.OthersCPU, many.OthersCPU},
		{"idle: memory of the leader", "MiB", few.IdleMiB, many.IdleMiB},
		{"idle: memory of another server", "MiB", few.OthersMiB, many.OthersMiB},
		{"until all tasks run", "s", few.FillS, many.FillS},
		{"processor time of the leader for that", "s", few.FillCPU, many.FillCPU},
		{"for each task, less what idle agents take meanwhile", "ms", few.TaskMS, many.TaskMS},
		{"beside tasks: processor time of the leader", "cores", few.TasksCPU, many.TasksCPU},
		{"beside tasks: memory of the leader", "MiB", few.TasksMiB, many.TasksMiB},
		{"leader killed: half of the agents are back after", "s", few.BackHalfS, many.BackHalfS},
		{"leader killed: all agents are back after", "s", few.BackS, many.BackS},
		{"processor time of the new leader for that", "s", few.BackCPU, many.BackCPU},
		{"processor time of the other server for that", "s", few.OtherCPU, many.OtherCPU},
		{"servers that each agent asks for that", "", few.Asked, many.Asked},
		{"memory of the new leader", "MiB", few.FollowsMiB, many.FollowsMiB},
		{"elections that no kill has caused", "", few.Elections, many.Elections},
	} {
		fmt.Printf("%-52s %10.3g %10.3g   %5.1f x   %s\n", row.what, row.few, row.many, row.many/max(row.few, 1e-9), row.unit)
	}
}
