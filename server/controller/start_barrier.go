package controller

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// The start barrier makes the tasks of a gang start together. Each task is first assigned with Hold
// set. The agent prepares the task and reports it as ready. When all tasks are ready, the
// controller releases the hold. A job with services also waits until they are ready. So does a task with a
// registry image, until the image is pinned. The task of any other single-task job is never held.
//
// The barrier is not stored in the Raft log, because readiness is monotonic: a ready task stays
// ready, starts or ends its attempt. A new leader rebuilds the barrier from the agents' hello
// messages.

// maxUnreadyRanksShown is the maximum number of unready ranks named in an explanation.
const maxUnreadyRanksShown = 3

// recordTaskReady marks a task as ready for the start barrier if the report shows the task as
// ready, running or succeeded.
func (c *Controller) recordTaskReady(s *session, r *pb.TaskReport) {
	if !r.Ready && r.State != pb.TaskState_TASK_STATE_RUNNING && r.State != pb.TaskState_TASK_STATE_SUCCEEDED {
		return
	}
	k := s.tasks[r.TaskId]
	if k == nil {
		k = &agentTask{}
		s.tasks[r.TaskId] = k
	}
	if job, _, ok := strings.Cut(r.TaskId, ".e"); ok && (!k.ready || !proto.Equal(k.image, r.Image)) {
		k.ready, k.image = true, r.Image
		// A task in any later state has already passed the barrier.
		if t := c.st.Task(r.TaskId); t == nil || t.State == pb.TaskState_TASK_STATE_ASSIGNED {
			c.gangsToCheck[job] = true
		}
	}
}

// withoutReadyReports filters out the readiness reports for the start barrier, which are not
// committed to the Raft log.
func withoutReadyReports(reports []*pb.TaskReport) []*pb.TaskReport {
	if !slices.ContainsFunc(reports, isReadyReport) {
		return reports
	}
	return slices.DeleteFunc(slices.Clone(reports), isReadyReport)
}

func isReadyReport(r *pb.TaskReport) bool { return r.State == pb.TaskState_TASK_STATE_ASSIGNED }

// releaseReadyGangs releases the start barrier of each gang whose tasks are all ready.
func (c *Controller) releaseReadyGangs() {
	// unordered: gangs are independent, and dirty sessions are sorted later.
	for id := range c.gangsToCheck {
		j := c.st.Job(id)
		delete(c.gangsToCheck, id)
		if j == nil || c.st.Attempt(id, j.Epoch).GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE || len(c.unreadyTasks(j, 1)) > 0 {
			continue
		}
		if !c.checkGangImages(j) {
			continue
		}
		if c.repeatsAttempt(j) {
			c.timers.nextDueAt = c.now + time.Millisecond // checkRun requeues the job
			continue
		}
		if unready, _ := c.unreadyService(j); unready != nil && c.isHeldForServices(j) {
			continue
		}
		for t := range c.st.JobTasks(id, j.Epoch) {
			if s := c.sessions[t.NodeId]; s != nil && t.State == pb.TaskState_TASK_STATE_ASSIGNED {
				s.tasks[t.Id].gangReady = true
				c.markSessionDirty(s)
			}
		}
	}
}

// unreadyTasks returns up to limit tasks of a job's newest attempt that have not reported
// readiness, in rank order.
func (c *Controller) unreadyTasks(j *pb.Job, limit int) (tasks []*pb.Task) {
	for t := range c.st.JobTasks(j.Id, j.Epoch) {
		if t.State != pb.TaskState_TASK_STATE_ASSIGNED {
			continue
		}
		if s := c.sessions[t.NodeId]; s == nil || s.tasks[t.Id] == nil || !s.tasks[t.Id].ready {
			if tasks = append(tasks, t); len(tasks) == limit {
				break
			}
		}
	}
	return tasks
}

// waitsForGang reports whether a task must be held at the start barrier.
func (c *Controller) waitsForGang(k *agentTask, t *pb.Task, a *pb.Attempt) bool {
	_, hasImage := c.pinnedImage(t)
	hasBarrier := a.GetWorldSize() > 1 || len(c.st.Job(t.JobId).GetSpec().GetServices()) > 0 || hasImage
	return t.State == pb.TaskState_TASK_STATE_ASSIGNED && hasBarrier && !k.gangReady
}

// explainStartBarrier lists the ranks that a placed gang is waiting for. It returns nil if the gang
// is not waiting at the start barrier.
func (c *Controller) explainStartBarrier(j *pb.Job) *pb.Explanation {
	a := c.st.Attempt(j.Id, j.Epoch)
	if a.GetState() != pb.AttemptState_ATTEMPT_STATE_LIVE || a.GetWorldSize() < 2 {
		return nil
	}
	late := c.unreadyTasks(j, int(a.WorldSize))
	if len(late) == 0 {
		return nil
	}
	x := &pb.Explanation{Remedy: "the job starts when all ranks are ready; to cancel the job, run: llmos stop " + j.Id}
	var names []string
	for _, t := range late[:min(len(late), maxUnreadyRanksShown)] {
		names = append(names, fmt.Sprintf("rank %d on %s", t.Rank, c.nodeName(t.NodeId)))
		if s := c.sessions[t.NodeId]; s == nil {
			x.Details = append(x.Details, fmt.Sprintf("node %s is unreachable; the ranks restart on other nodes after the job's lost_after timeout", c.nodeName(t.NodeId)))
		}
	}
	if more := len(late) - len(names); more > 0 {
		names = append(names, fmt.Sprintf("%d more", more))
	}
	x.Reason = fmt.Sprintf("%d of %d ranks are ready to start; waiting for %s", int(a.WorldSize)-len(late), a.WorldSize, strings.Join(names, ", "))
	if at := a.GetResume(); at != nil {
		x.Details = append(x.Details, fmt.Sprintf("each rank must first fetch its checkpoint of step %d", at.Step))
	}
	return x
}

func (c *Controller) nodeName(id string) string {
	if n := c.st.Node(id); n != nil {
		return n.Name
	}
	return id
}
