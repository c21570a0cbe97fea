package controller_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

func TestStopFirstIsSuggestedOnlyIfTheNewReplicaWouldStart(t *testing.T) {
	for _, c := range []struct {
		name  string
		other string // a job that is submitted before the update
		gpus  int    // of the new replica; the node has 4 and the old replica has 2
		helps bool
	}{
		{"the old replica occupies the GPUs", "", 4, true},
		{"no node is large enough", "", 5, false},
		{"another job occupies the GPUs", "submit train gpus=1", 4, false},
		{"a pending job would take the GPUs", "submit train gpus=3", 4, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newServingCluster(t, 4)
			const one = "replicas_min:1 replicas_max:1"
			id := m.deployService("chat", 2, one, "")
			if c.other != "" {
				m.runCommand(c.other)
			}
			m.simulateFor(time.Second)
			spec := submitCommand(t, []string{"chat", fmt.Sprint("gpus=", c.gpus)}).GetSubmitJob().Spec
			if plan := m.loop.PrepareDryRun(spec, "ann", id)(); plan.StartsNow || (plan.BlockedAfterStop == nil) != c.helps {
				t.Errorf("dry run = %v, want no immediate start, and a start after stopping the old replica: %t", plan, c.helps)
			}
			m.deployService("chat", c.gpus, one, "")
			if x := m.loop.Explain(id); strings.Contains(x.Remedy, "--stop-first") != c.helps || x.Remedy == "" {
				t.Errorf("Explain() = %v, want a remedy that suggests --stop-first: %t", x, c.helps)
			}
		})
	}
}

func TestPendingJobDoesNotTakeCapacityThatAnUpdateFrees(t *testing.T) {
	m := newServingCluster(t, 2, 2)
	id := m.deployService("chat", 1, "replicas_min:4 replicas_max:4", "")
	m.runCommand("submit train gpus=1")
	// One replica on each node drains slowly, so the GPUs of a node become free at different times.
	for _, node := range m.nodes {
		for task := range m.log.State().NodeTasks(node) {
			m.busy[task.JobId] = true
			break
		}
	}
	m.deployService("chat", 2, "replicas_min:2 replicas_max:2", "")
	m.simulateFor(30 * time.Second)
	clear(m.busy)
	m.simulateFor(3 * time.Minute)
	if got, want := m.readyReplicas(), "chat-1_4 chat-1_5"; got != want {
		t.Errorf("the ready replicas are %q, want %q: %v", got, want, m.loop.Explain(id))
	}
}

func TestUpdateWithHigherPriorityKeepsTheLastReplica(t *testing.T) {
	m := newServingCluster(t, 1)
	const one = "replicas_min:1 replicas_max:1"
	m.deployService("chat", 1, one, "min_run_ms:1000")
	m.deployService("chat", 1, one, "priority:70")
	m.simulateFor(time.Minute)
	if got, want := m.readyReplicas(), "chat-1_0"; got != want {
		t.Errorf("the ready replicas are %q, want %q", got, want)
	}
}

func TestDryRunReportsWhetherAnUpdateRequiresDowntime(t *testing.T) {
	m := newServingCluster(t, 4)
	id := m.deployService("chat", 1, "replicas_min:5 replicas_max:5", "")
	for gpus := 1; gpus <= 5; gpus++ {
		spec := submitCommand(t, []string{"chat", fmt.Sprint("gpus=", gpus)}).GetSubmitJob().Spec
		plan := m.loop.PrepareDryRun(spec, "ann", id)()
		if plan.RequiresDowntime != (gpus == 4) || (plan.BlockedAfterStop != nil) != (gpus == 5) {
			t.Errorf("dry run with %d GPUs = %v, want downtime only with 4 GPUs, and no start only with 5", gpus, plan)
		}
	}
}

// deployShape deploys or updates the service chat with a fixed number of replicas.
func (m *servingCluster) deployShape(replicas, gpus int, job string) (serviceID string) {
	return m.deployService("chat", gpus, fmt.Sprintf("replicas_min:%d replicas_max:%[1]d", replicas), job)
}

func (m *servingCluster) submitBacklog() {
	for i := range 4 {
		m.runCommand(fmt.Sprintf("submit train%d gpus=1", i))
	}
}

// checkOutcome checks that a revision is rolled out, and counts the replicas and the other jobs.
func (m *servingCluster) checkOutcome(id string, revision uint64, ready, others int) {
	m.t.Helper()
	status := m.log.State().Job(id).Serving
	if status.Revision != revision || status.Rollout != pb.RolloutState_ROLLOUT_STATE_DONE {
		m.t.Errorf("revision %d is %s, want revision %d done", status.Revision, status.Rollout, revision)
	}
	if got := strings.Fields(m.readyReplicas()); len(got) != ready {
		m.t.Errorf("the ready replicas are %v, want %d: %v", got, ready, m.loop.Explain(id))
	}
	running := 0
	for j := range m.log.State().Jobs() {
		if strings.HasPrefix(j.Id, "train") && j.State == pb.JobState_JOB_STATE_RUNNING {
			running++
		}
	}
	if running != others {
		m.t.Errorf("%d other jobs are running, want %d:\n%s", running, others, formatState(m.log.State()))
	}
}

func TestUpdateKeepsItsCapacityFromABacklog(t *testing.T) {
	type shape struct{ replicas, gpus int }
	for _, c := range []struct {
		name          string
		nodes         []int
		from, to      shape
		ready, others int
	}{
		{"smaller replicas", []int{4}, shape{2, 2}, shape{4, 1}, 4, 0},
		{"larger replicas", []int{4, 4}, shape{8, 1}, shape{4, 2}, 4, 0},
		{"lower demand", []int{4}, shape{2, 2}, shape{2, 1}, 2, 2},
		{"leftover old replica", []int{3}, shape{3, 1}, shape{3, 2}, 1, 1},
		{"more replicas end than the state retains", []int{8, 8, 8, 8}, shape{32, 1}, shape{4, 8}, 4, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newServingCluster(t, c.nodes...)
			id := m.deployShape(c.from.replicas, c.from.gpus, "")
			m.submitBacklog()
			m.deployShape(c.to.replicas, c.to.gpus, "")
			if c.ready < c.to.replicas {
				m.allowFewerReplicas(id)
			}
			m.simulateFor(3 * time.Minute)
			m.checkOutcome(id, 2, c.ready, c.others)
		})
	}
}

// startPartialRelease starts an update to larger replicas on one full node with a backlog. One GPU
// becomes free, and the other old replicas keep their requests.
func startPartialRelease(t *testing.T) (m *servingCluster, serviceID string) {
	m = newServingCluster(t, 4)
	serviceID = m.deployShape(4, 1, "")
	m.submitBacklog()
	m.busy = map[string]bool{"chat-1_0": true, "chat-1_1": true, "chat-1_2": true}
	m.simulateFor(time.Second)
	m.deployShape(4, 2, "")
	m.allowFewerReplicas(serviceID)
	m.simulateFor(30 * time.Second)
	if got := m.log.State().Job("chat-1_3").State; !state.IsJobFinished(got) {
		t.Fatalf("the idle replica is %s, want it finished", got)
	}
	return m, serviceID
}

func TestNewLeaderKeepsReleasedCapacity(t *testing.T) {
	m, id := startPartialRelease(t)
	m.changeLeader()
	m.runCommand("hello n-0/1 gpus=4")
	m.simulateFor(5 * time.Second)
	clear(m.busy)
	m.simulateFor(3 * time.Minute)
	m.checkOutcome(id, 2, 2, 0)
}

func TestRollbackGetsReleasedCapacity(t *testing.T) {
	m, id := startPartialRelease(t)
	m.runCommand(fmt.Sprintf("log change_replicas{job_id:%q revision:2 replicas:-1 back:true}", id))
	m.simulateFor(time.Minute)
	clear(m.busy)
	m.simulateFor(time.Minute)
	m.checkOutcome(id, 3, 4, 0)
}

func TestBlockedUpdateKeepsSurplusReplicas(t *testing.T) {
	m := newServingCluster(t, 4)
	m.deployShape(4, 1, "")
	m.deployShape(1, 4, "")
	m.simulateFor(time.Minute)
	if got := strings.Fields(m.readyReplicas()); len(got) != 2 {
		t.Errorf("the ready replicas are %v, want 2", got)
	}
}

func TestUpdateThatWouldLoseMostGPUsIsRolledBack(t *testing.T) {
	m := newServingCluster(t, 2, 1, 1, 1)
	id := m.deployShape(5, 1, "")
	m.submitBacklog()
	m.deployShape(5, 2, "")
	m.allowFewerReplicas(id)
	m.simulateFor(5 * time.Minute)
	m.checkOutcome(id, 3, 5, 0)
}

func TestKeptCapacityExpires(t *testing.T) {
	m := newServingCluster(t, 4)
	m.deployShape(2, 2, "")
	m.submitBacklog()
	// The canary uses one of the two GPUs that an old replica releases.
	m.deployService("chat", 1, "replicas_min:4 replicas_max:4 rollout{canary:1 canary_ms:3600000}", "")
	for _, want := range []pb.JobState{pb.JobState_JOB_STATE_PENDING, pb.JobState_JOB_STATE_RUNNING} {
		m.simulateFor(16 * time.Minute)
		if got := m.log.State().Job("train0-1").State; got != want {
			t.Errorf("after %s, the first job of the backlog is %s, want %s", m.now, got, want)
		}
	}
}

func TestUpdateDoesNotTakeCapacityThatIsHeldForAnotherJob(t *testing.T) {
	m := newServingCluster(t, 6)
	id := m.deployShape(4, 1, "no_preempt:true")
	m.runCommand("submit first gpus=1")
	m.runCommand("submit train gpus=2")
	m.simulateFor(time.Minute)
	m.deployShape(4, 2, "no_preempt:true")
	m.allowFewerReplicas(id)
	m.simulateFor(3 * time.Minute)
	m.runCommand("stop first-1")
	m.simulateFor(10 * time.Second)
	m.checkOutcome(id, 2, 2, 1)
}
