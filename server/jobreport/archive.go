package jobreport

import (
	"fmt"
	"iter"
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
)

// maxLogStoreNodes is the maximum number of nodes with access to the external log store that are
// added to an archived job's state.
const maxLogStoreNodes = 3

// LoadArchivedJob looks up a job in the archive by ID, by name, or by array name and index. It
// returns the job and a temporary state that contains only the job and the nodes that may have the
// job's logs. Both are nil if visible accepts no such job.
func LoadArchivedJob(a *archive.Archive, st *state.State, name string, visible func(*pb.Job) bool) (*state.State, *pb.Job, error) {
	e, err := findArchivedArrayTask(a, st, name, visible)
	if e == nil && err == nil {
		e, err = a.FindJobFunc(name, visible)
	}
	if e == nil || err != nil {
		return nil, nil, err
	}
	single, err := buildSingleJobState(e, st)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot load archived job %s: %w", e.Job.Id, err)
	}
	return single, single.Job(e.Job.Id), nil
}

// findArchivedArrayTask resolves a name such as sweep_3 when the array job is archived but the
// array, sweep-1, is still in the state.
func findArchivedArrayTask(a *archive.Archive, st *state.State, name string, visible func(*pb.Job) bool) (*state.ArchivedJob, error) {
	base, n, ok := archive.ParseChildJobID(name)
	if !ok {
		return nil, nil
	}
	for parent := range st.JobsMatching(base) {
		if visible(parent) {
			return a.FindJob(state.ChildJobID(parent.Id, n))
		}
	}
	return nil, nil
}

// buildSingleJobState returns a state that contains one archived job.
func buildSingleJobState(e *state.ArchivedJob, now *state.State) (*state.State, error) {
	r := state.NewRestorer()
	add := func(rec *pb.SnapshotRecord) error { return r.Add(rec) }
	if err := add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Job{Job: e.Job}}); err != nil {
		return nil, err
	}
	for _, a := range e.Attempts {
		if err := add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Attempt{Attempt: a}}); err != nil {
			return nil, err
		}
	}
	for _, t := range e.Tasks {
		if err := add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Task{Task: t}}); err != nil {
			return nil, err
		}
	}
	for _, event := range e.Events {
		if err := add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Event{Event: event}}); err != nil {
			return nil, err
		}
	}
	for n := range nodesWithJobLogs(e, now) {
		if err := add(&pb.SnapshotRecord{Record: &pb.SnapshotRecord_Node{Node: n}}); err != nil {
			return nil, err
		}
	}
	return r.Finish(now.Index(), now.TimeMS()), nil
}

// nodesWithJobLogs iterates, without duplicates, over the nodes that ran the job's tasks, the nodes
// that store log replicas or inherited logs, and a few nodes with access to the external log store.
func nodesWithJobLogs(e *state.ArchivedJob, now *state.State) iter.Seq[*pb.Node] {
	seen := map[string]bool{}
	return func(yield func(*pb.Node) bool) {
		for _, t := range e.Tasks {
			for _, id := range append([]string{t.NodeId}, t.LogKeepers...) {
				if n := now.Node(id); n != nil && !seen[id] {
					if seen[id] = true; !yield(n) {
						return
					}
				}
			}
		}
		if len(e.Tasks) == 0 {
			return
		}
		stores := 0
		for n := range now.Nodes() {
			if n.State != pb.NodeState_NODE_STATE_READY || seen[n.Id] || !state.NodeAllowsQueue(n, state.JobQueue(e.Job.Spec)) {
				continue
			}
			if n.LogStore && stores < maxLogStoreNodes {
				stores++
			} else if !n.LocalData.GetInheritedLogs() {
				continue
			}
			if !yield(n) {
				return
			}
		}
	}
}

// AllArrayTasks iterates over the jobs of an array, archived jobs first. Errors reading the archive
// are ignored.
func AllArrayTasks(a *archive.Archive, st *state.State, array string) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		more := true
		_ = a.ForEachChildJob(array, func(c *pb.Job) bool {
			more = st.Job(c.Id) != nil || yield(c)
			return more
		})
		if !more {
			return
		}
		for c := range st.Children(array) {
			if !yield(c) {
				return
			}
		}
	}
}

// OwnedServiceIDs returns the IDs of a job's services in the order of its spec. The job and each
// service may be in live or in the archive. Errors reading the archive are ignored.
func OwnedServiceIDs(a *archive.Archive, live *state.State, job *pb.Job) (ids []string) {
	services := live.OwnedServices(job)
	if want := len(job.Spec.GetServices()); len(services) < want {
		// The services directly follow their job in submission order.
		following, _ := a.ListJobs(archive.ListOptions{After: job, OmitChildren: true, Limit: want})
		for _, e := range following {
			if e.Job.Serving.GetOwner().GetJobId() == job.Id && live.Job(e.Job.Id) == nil {
				services = append(services, e.Job)
			}
		}
		slices.SortFunc(services, compareSubmitOrder)
	}
	for _, service := range services {
		ids = append(ids, service.Id)
	}
	return ids
}
