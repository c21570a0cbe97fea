package jobreport

import (
	"iter"
	"slices"

	"llmos/fsm/btree"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// A SlurmQuery applies a SlurmJobFilter to one state.
type SlurmQuery struct {
	st    *state.State
	index *btree.Tree[string]
	nowMS int64

	wanted            [attributeCount]map[string]bool // nil if every value matches
	states            map[string]bool                 // nil if every state matches
	submittedBeforeMS int64

	running     map[string]int32  // cache: array ID -> number of running elements
	firstQueued map[string]string // cache: queue -> ID of the oldest job that only waits for resources
}

// Query returns the query for a filter. nowMS is the current Unix time.
func (x *SlurmIndex) Query(st *state.State, f *pb.SlurmJobFilter, nowMS int64) *SlurmQuery {
	q := &SlurmQuery{
		st:                st,
		index:             x.update(st),
		nowMS:             nowMS,
		states:            setOrNil(f.States),
		submittedBeforeMS: f.SubmittedBeforeMs,
		running:           map[string]int32{},
		firstQueued:       map[string]string{},
	}
	q.wanted[byUser] = setOrNil(userValues(st, f))
	q.wanted[byName] = setOrNil(f.Names)
	q.wanted[byPartition] = setOrNil(f.Partitions)
	q.wanted[byAccount] = setOrNil(f.Accounts)
	q.wanted[byQOS] = setOrNil(f.Qos)
	q.wanted[byPhase] = setOrNil(phasesOf(f.States))
	q.wanted[byNode] = setOrNil(nodeIDs(st, f.Nodes))
	return q
}

func setOrNil(values []string) map[string]bool {
	if len(values) == 0 {
		return nil
	}
	set := map[string]bool{}
	for _, value := range values {
		set[value] = true
	}
	return set
}

// userValues returns the values of byUser that match f.
func userValues(st *state.State, f *pb.SlurmJobFilter) (values []string) {
	for _, id := range f.Owners {
		values = append(values, ownerPrefix+id)
	}
	if len(f.Users) == 0 {
		return values
	}
	for _, name := range f.Users {
		values = append(values, ownerPrefix+name, unixPrefix+name)
	}
	names := setOrNil(f.Users)
	for user := range st.Users() {
		if names[user.Name] {
			values = append(values, ownerPrefix+user.Id)
		}
	}
	return values
}

// phasesOf returns the values of byPhase for Slurm's state names.
func phasesOf(states []string) (phases []string) {
	for _, name := range states {
		switch name {
		case "PENDING":
			phases = append(phases, phasePending)
		case "RUNNING", "COMPLETING":
			phases = append(phases, phaseActive)
		default:
			phases = append(phases, phaseFinished)
		}
	}
	return phases
}

// nodeIDs returns the IDs for node names or IDs. A removed node matches only by its ID.
func nodeIDs(st *state.State, names []string) []string {
	ids := slices.Clone(names)
	for _, name := range names {
		for n := range st.NodesNamed(name) {
			ids = append(ids, n.Id)
		}
	}
	return ids
}

// matches reports whether a job passes the filter. A parent job never does.
func (q *SlurmQuery) matches(v *pb.JobView) bool {
	return q.mayMatch(v.Job) && q.hasWantedValue(byNode, v) && (q.states == nil || q.states[slurm.JobState(v)])
}

// mayMatch applies the parts of the filter that do not read a job's attempt or tasks.
func (q *SlurmQuery) mayMatch(job *pb.Job) bool {
	if state.IsParentJob(job) || q.submittedBeforeMS != 0 && job.SubmittedMs >= q.submittedBeforeMS {
		return false
	}
	v := &pb.JobView{Job: job}
	for a := range attributeCount {
		if a != byNode && !q.hasWantedValue(a, v) {
			return false
		}
	}
	return true
}

func (q *SlurmQuery) hasWantedValue(a attribute, v *pb.JobView) bool {
	wanted := q.wanted[a]
	return wanted == nil || slices.ContainsFunc(a.values(v), func(value string) bool { return wanted[value] })
}

// candidates iterates over the jobs of scan that pass mayMatch. scan has the jobs of req that follow
// after. If the index narrows down the unfinished jobs, candidates does not read scan.
func (q *SlurmQuery) candidates(after *pb.Job, req *pb.ListJobsRequest, scan iter.Seq[*pb.Job]) iter.Seq[*pb.Job] {
	if !req.GetNewest() {
		if ids, ok := q.shortestIDList(after); ok {
			scan = slices.Values(q.sortedJobs(ids, after, req.GetAll()))
		}
	}
	return func(yield func(*pb.Job) bool) {
		for job := range scan {
			if q.mayMatch(job) && !yield(job) {
				return
			}
		}
	}
}

// shortestIDList returns the IDs of the unfinished jobs that match the most selective attribute,
// starting at from. It raises a limit in steps, so that it never reads much more than the shortest
// list. ok is false if every list is much longer than a page.
func (q *SlurmQuery) shortestIDList(from *pb.Job) (ids []string, ok bool) {
	for limit := 32; limit < 2*maxStoredJobsPerPage; limit *= 4 {
		for a := range attributeCount {
			if ids, ok := q.idList(a, from, limit); ok {
				return ids, true
			}
		}
	}
	return nil, false
}

// idList returns the IDs of the unfinished jobs that match one attribute, starting at from. An ID can
// repeat. ok is false if the filter does not use the attribute, or if there are more than limit IDs.
func (q *SlurmQuery) idList(a attribute, from *pb.Job, limit int) (ids []string, ok bool) {
	for value := range q.wanted[a] { // unordered: sortedJobs sorts the jobs
		for id := range indexedIDs(q.index, a, value, from) {
			if len(ids) == limit {
				return nil, false
			}
			ids = append(ids, id)
		}
	}
	return ids, q.wanted[a] != nil
}

// sortedJobs returns the distinct jobs with the given IDs that follow after, in submission order. With
// withFinished, it adds the finished jobs that pass mayMatch.
func (q *SlurmQuery) sortedJobs(ids []string, after *pb.Job, withFinished bool) (jobs []*pb.Job) {
	for _, id := range ids {
		jobs = append(jobs, q.st.Job(id))
	}
	if withFinished {
		for _, job := range q.st.FinishedJobsFrom(after) {
			if q.mayMatch(job) {
				jobs = append(jobs, job)
			}
		}
	}
	jobs = slices.DeleteFunc(jobs, func(job *pb.Job) bool { return job.Id == after.GetId() })
	slices.SortFunc(jobs, compareSubmitOrder)
	return slices.Compact(jobs)
}

// pendingReason returns Slurm's reason code for a pending job, and "" for any other job. The code
// depends on jobs that the filter omits, so the client cannot derive it.
func (q *SlurmQuery) pendingReason(job *pb.Job) string {
	if job.State != pb.JobState_JOB_STATE_PENDING {
		return ""
	}
	if reason := q.blockedReason(job); reason != "" {
		return reason
	}
	queue := state.JobQueue(job.Spec)
	if q.firstQueued[queue] == "" {
		q.firstQueued[queue] = q.findFirstQueued(queue)
	}
	return slurm.QueuedReason(q.firstQueued[queue] != job.Id)
}

func (q *SlurmQuery) blockedReason(job *pb.Job) string {
	array := q.st.Job(job.Parent)
	running, known := q.running[job.Parent]
	if !known && array.GetSpec().GetArray().GetParallel() > 0 {
		for range q.st.ActiveChildren(array.Id) {
			running++
		}
		q.running[array.Id] = running
	}
	return slurm.BlockedReason(job, array, running, q.nowMS)
}

// findFirstQueued returns the ID of the oldest job in a queue that only waits for resources, or "".
func (q *SlurmQuery) findFirstQueued(queue string) string {
	var from *pb.Job
seek:
	for {
		for id := range indexedIDs(q.index, byQueue, queue, from) {
			job := q.st.Job(id)
			switch q.blockedReason(job) {
			case "":
				return id
			case slurm.ArrayLimitReason: // seek past the elements, which directly follow their array
				array := q.st.Job(job.Parent)
				last := max(job.SubmitOrdinal, array.SubmitOrdinal+uint32(array.Copies))
				from = &pb.Job{SubmitIndex: job.SubmitIndex, SubmitOrdinal: last + 1}
				continue seek
			}
		}
		return ""
	}
}
