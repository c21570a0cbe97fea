package controller_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// drainNow drains a node with a deadline that has already passed.
func (m *servingCluster) drainNow(node, maintenance string) {
	m.runCommand(fmt.Sprintf("log drain_node{node_id:%q maintenance:%q drain{stop_at_ms:%d}}", node, maintenance, m.log.State().TimeMS()))
}

func (m *servingCluster) nodeOfReplica(id string) string {
	st := m.log.State()
	return st.Task(state.TaskID(id, st.Job(id).Epoch, 0)).GetNodeId()
}

// simulateWithMinimum fails the test if fewer than ready replicas serve at any time.
func (m *servingCluster) simulateWithMinimum(d time.Duration, ready int) {
	m.t.Helper()
	for end := m.now + d; m.now < end; {
		m.simulateFor(time.Second)
		if got := strings.Fields(m.readyReplicas()); len(got) < ready {
			m.t.Fatalf("the ready replicas are %v, want at least %d:\n%s", got, ready, formatState(m.log.State()))
		}
	}
}

func TestDrainWaitsForReplacementAndRequests(t *testing.T) {
	m := newServingCluster(t, 1, 1)
	m.deployShape(1, 1, "")
	old := m.nodeOfReplica("chat-1_0")
	m.busy["chat-1_0"] = true
	m.loading = map[string]bool{"chat-1_1": true}
	m.drainNow(old, "")
	m.simulateWithMinimum(2*time.Minute, 1)
	clear(m.loading)
	m.simulateWithMinimum(2*time.Minute, 1)
	if got := m.readyReplicas(); got != "chat-1_1" || m.log.State().LiveTaskCount(old) != 1 {
		t.Fatalf("the ready replicas are %q, want chat-1_1 while chat-1_0 finishes its request:\n%s", got, formatState(m.log.State()))
	}
	clear(m.busy)
	m.simulateWithMinimum(5*time.Second, 1)
	if job := m.log.State().Job("chat-1_0"); !state.IsJobFinished(job.State) || job.Preemptions > 0 {
		t.Errorf("the old replica is %s after %d evictions, want it finished without an eviction", job.State, job.Preemptions)
	}
}

func TestDrainWaitsForSecondReplacementIfTheFirstIsDrained(t *testing.T) {
	m := newServingCluster(t, 1, 1, 1)
	m.deployShape(1, 1, "")
	m.loading = map[string]bool{"chat-1_1": true}
	m.drainNow(m.nodeOfReplica("chat-1_0"), "")
	m.simulateWithMinimum(20*time.Second, 1)
	m.drainNow(m.nodeOfReplica("chat-1_1"), "")
	m.simulateWithMinimum(20*time.Second, 1)
	if got := m.readyReplicas(); got != "chat-1_2" {
		t.Errorf("the ready replicas are %q, want chat-1_2:\n%s", got, formatState(m.log.State()))
	}
}

func TestDrainDeadlineAppliesIfNoReplacementBecomesReady(t *testing.T) {
	for name, c := range map[string]struct {
		gpus  []int
		limit time.Duration
	}{
		"no capacity":       {[]int{1}, 10 * time.Second},
		"replacement hangs": {[]int{1, 1}, 70 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			m := newServingCluster(t, c.gpus...)
			m.deployService("chat", 1, "replicas_min:1 replicas_max:1 rollout{progress_ms:60000}", "")
			old := m.nodeOfReplica("chat-1_0")
			m.loading = map[string]bool{"chat-1_1": true}
			m.drainNow(old, "")
			m.simulateFor(c.limit)
			if n := m.log.State().LiveTaskCount(old); n != 0 {
				t.Errorf("the drained node has %d tasks, want none:\n%s", n, formatState(m.log.State()))
			}
		})
	}
}

func TestDrainWithoutDeadlineMovesReplicasOnlyForMaintenance(t *testing.T) {
	for maintenance, want := range map[string]string{"": "chat-1_0", "kernel": "chat-1_1"} {
		m := newServingCluster(t, 1, 1)
		m.deployShape(1, 1, "")
		m.runCommand(fmt.Sprintf("log drain_node{node_id:%q maintenance:%q drain{}}", m.nodeOfReplica("chat-1_0"), maintenance))
		m.simulateWithMinimum(20*time.Second, 1)
		if got := m.readyReplicas(); got != want {
			t.Errorf("with the maintenance %q, the ready replicas are %q, want %q", maintenance, got, want)
		}
	}
}

func TestParallelMaintenanceOfFullClusterKeepsOneReplica(t *testing.T) {
	m := newServingCluster(t, 1, 1)
	m.deployShape(2, 1, "")
	m.drainNow("n-0", "kernel")
	m.drainNow("n-1", "kernel")
	for _, node := range m.nodes {
		m.simulateWithMinimum(30*time.Second, 1)
		if n := m.log.State().LiveTaskCount(node); n != 0 {
			t.Fatalf("%s has %d tasks, want none:\n%s", node, n, formatState(m.log.State()))
		}
		m.runCommand(fmt.Sprintf(`log drain_node{node_id:%q maintenance:"kernel"}`, node))
	}
	m.simulateWithMinimum(10*time.Second, 1)
	m.checkOutcome("chat-1", 1, 2, 0)
}

func TestUndoneDrainStopsThePendingReplacement(t *testing.T) {
	m := newServingCluster(t, 1)
	m.deployShape(1, 1, "")
	m.runCommand(`log drain_node{node_id:"n-0" maintenance:"kernel" drain{}}`)
	m.simulateWithMinimum(time.Minute, 1)
	m.runCommand(`log drain_node{node_id:"n-0"}`)
	m.simulateWithMinimum(5*time.Second, 1)
	if got := m.log.State().Job("chat-1_1").GetState(); got != pb.JobState_JOB_STATE_CANCELLED {
		t.Errorf("the replacement is %s, want it canceled", got)
	}
}

func TestDrainMovesReplicasDuringRollout(t *testing.T) {
	for name, c := range map[string]struct{ rollout, loading, drained string }{
		"old replica beside a canary":          {"rollout{canary:1 canary_ms:3600000}", "", "chat-1_0"},
		"canary":                               {"rollout{canary:1 canary_ms:3600000}", "", "chat-1_1"},
		"old replica beside a loading replica": {"", "chat-1_1", "chat-1_0"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newServingCluster(t, 1, 1, 1)
			service := "replicas_min:1 replicas_max:1 " + c.rollout
			m.deployService("chat", 1, service, "")
			m.loading = map[string]bool{c.loading: true}
			m.deployService("chat", 1, service, "min_run_ms:1000")
			ready := len(strings.Fields(m.readyReplicas()))
			node := m.nodeOfReplica(c.drained)
			m.drainNow(node, "")
			m.simulateWithMinimum(20*time.Second, ready)
			st := m.log.State()
			if st.LiveTaskCount(node) != 0 || st.Job("chat-1_2").GetReplica().GetRevision() != st.Job(c.drained).Replica.Revision {
				t.Errorf("want %s replaced by a replica of its revision:\n%s", c.drained, formatState(st))
			}
		})
	}
}

func TestParallelMaintenanceMovesSingleReplicaToReturningNode(t *testing.T) {
	m := newServingCluster(t, 1, 1)
	m.deployShape(1, 1, "")
	spare := map[string]string{"n-0": "n-1", "n-1": "n-0"}[m.nodeOfReplica("chat-1_0")]
	m.drainNow("n-0", "kernel")
	m.drainNow("n-1", "kernel")
	m.simulateWithMinimum(time.Minute, 1)
	m.runCommand(fmt.Sprintf(`log drain_node{node_id:%q maintenance:"kernel"}`, spare))
	m.simulateWithMinimum(20*time.Second, 1)
	if got := m.readyReplicas(); got != "chat-1_1" {
		t.Errorf("the ready replicas are %q, want chat-1_1", got)
	}
}
