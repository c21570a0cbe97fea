package controller_test

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

func (m *servingCluster) submitElastic(name, queue string) {
	command := submitCommand(m.t, []string{name, "count=8", "gpus=1", "cpu=0"})
	spec := command.GetSubmitJob().Spec
	spec.Queue, spec.Roles[0].CountMin = queue, 1
	m.mustApply(command)
}

// trainFor lets each job report one step per task and second, and returns the final task counts.
func (m *servingCluster) trainFor(d time.Duration, steps map[string]int64) (tasks map[string]int) {
	for end := m.now + d; m.now < end; {
		m.simulateFor(time.Second)
		tasks = map[string]int{}
		for _, node := range m.nodes {
			for task := range m.log.State().NodeTasks(node) {
				tasks[task.JobId]++
				steps[task.JobId]++
				progress := &pb.Progress{TaskId: task.Id, Step: steps[task.JobId], TimeMs: m.now.Milliseconds()}
				m.loop.Step(controller.ProgressReceived{NodeID: node, Progress: []*pb.Progress{progress}}, m.now)
			}
		}
	}
	return tasks
}

func TestMeasuredElasticJobGrowsToItsQuotaAndKeepsIt(t *testing.T) {
	m := newServingCluster(t, 8)
	steps := map[string]int64{}
	owner := &pb.Queue{Name: "owner", Weight: 1}
	apply := func() {
		m.mustApply(&pb.Command{Op: &pb.Command_SetQueues{SetQueues: &pb.SetQueues{Queues: []*pb.Queue{owner}}}})
	}
	apply()
	m.submitElastic("borrower", "default")
	m.submitElastic("train", "owner")
	if tasks := m.trainFor(10*time.Minute, steps); tasks["train-1"] >= 7 {
		t.Fatalf("the task counts without a quota are %v, want fewer than 7 for train-1", tasks)
	}
	owner.Limits = []*pb.QuotaLimit{{Resource: "gpu", Nominal: 7000, Borrow: -1, Lend: -1}}
	apply()
	m.trainFor(10*time.Minute, steps)
	epoch := m.log.State().Job("train-1").Epoch
	tasks := m.trainFor(20*time.Minute, steps)
	if restarts := m.log.State().Job("train-1").Epoch - epoch; tasks["train-1"] != 7 || restarts > 0 {
		t.Errorf("the task counts are %v after %d more restarts, want 7 for train-1 without restarts\n%s", tasks, restarts, formatState(m.log.State()))
	}
}
