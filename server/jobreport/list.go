package jobreport

import (
	"cmp"
	"iter"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/fault"
	"llmos/proto/joblabels"
	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
	"llmos/server/jobspec"
)

const (
	maxJobsPerPage       = 1000
	maxStoredJobsPerPage = 20_000 // with ListJobsRequest.stored_only
	maxPageBytes         = 4 << 20
)

// ListJobs returns one page of live and archived jobs in submission order. visible selects the jobs
// that the caller may see. decorate adds data from outside the state to each view, before the view
// counts toward the page size. slurm is the query for req.Slurm, or nil if that field is not set.
func ListJobs(a *archive.Archive, st *state.State, req *pb.ListJobsRequest, slurm *SlurmQuery, visible func(*pb.Job) bool,
	resolve NameResolver, decorate func(*pb.JobView)) (*pb.ListJobsResponse, error) {
	if req.GetLimit() < 0 {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid limit %d: must not be negative", req.GetLimit()).At("limit", 0)
	}
	if err := joblabels.Validate(req.GetLabel(), "label"); err != nil {
		return nil, err
	}
	limit := maxJobsPerPage
	if req.GetStoredOnly() {
		limit = maxStoredJobsPerPage
	}
	limit = min(limit, cmp.Or(int(req.GetLimit()), limit))
	wantsFinished := slices.ContainsFunc(req.GetState(), state.IsJobFinished) || req.GetFinishedSinceMs() > 0
	if wantsFinished && !req.GetAll() {
		req = proto.CloneOf(req)
		req.All = true
	}
	mayView := visible
	visible = newJobFilter(st, req, visible)
	p := archive.ListOptions{Reverse: req.GetNewest(), OmitChildren: req.GetGathered(), Limit: limit + 1, FinishedSinceMS: req.GetFinishedSinceMs(), Filter: visible}
	var err error
	if p.After, err = resolveCursorJob(a, st, req); err != nil {
		return nil, err
	}
	views, err := selectJobs(a, st, req, slurm, resolve, p)
	if err != nil {
		return nil, err
	}
	page := &pb.ListJobsResponse{Index: st.Index()}
	count, size := 0, 0
	listedArrays := map[string]bool{}
	for v := range views {
		if slurm != nil && !slurm.matches(v) {
			continue
		}
		if count == limit || size > maxPageBytes {
			page.More = true
			break
		}
		count++
		related := serviceReplicaViews(st, v.Job, req)
		if slurm != nil {
			v.SlurmReason = slurm.pendingReason(v.Job)
			if related, err = unlistedArrayView(a, st, v.Job, listedArrays, mayView); err != nil {
				return nil, err
			}
		}
		for _, v := range append(related, v) {
			decorate(v)
			if req.GetBrief() {
				v.Tasks, v.Allocations = nil, nil
			}
			size += proto.Size(v)
			page.Jobs = append(page.Jobs, v)
		}
	}
	if req.GetNewest() {
		slices.Reverse(page.Jobs)
	}
	return page, nil
}

// selectJobs iterates over the live and archived jobs that follow p.After and pass p.Filter.
func selectJobs(a *archive.Archive, st *state.State, req *pb.ListJobsRequest, slurm *SlurmQuery, resolve NameResolver, p archive.ListOptions) (iter.Seq[*pb.JobView], error) {
	if len(req.GetJobs()) > 0 {
		return selectNamedJobs(a, st, req.Jobs, resolve, p)
	}
	live := liveJobsFrom(st, p.After, req)
	if slurm != nil {
		live = slurm.candidates(p.After, req, live)
		p.RecordFilter = func(e *state.ArchivedJob) bool { return slurm.matches(buildArchivedJobView(st, e)) }
	}
	var old []*state.ArchivedJob
	if req.GetAll() {
		var err error
		if old, err = a.ListJobs(p); err != nil {
			return nil, archiveReadError(err)
		}
	}
	return mergeLiveAndArchived(st, live, old, req, p.Filter), nil
}

func archiveReadError(err error) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INTERNAL, "cannot read the job archive: %w", err)
}

// resolveCursorJob returns the job named by the request's page cursor, or nil for the first page.
func resolveCursorJob(a *archive.Archive, st *state.State, req *pb.ListJobsRequest) (*pb.Job, error) {
	id, field := req.GetAfter(), "after"
	if req.GetNewest() {
		id, field = req.GetBefore(), "before"
	}
	if id == "" {
		return nil, nil
	}
	if j := st.Job(id); j != nil {
		return j, nil
	}
	e, err := a.FindJob(id)
	if err != nil {
		return nil, archiveReadError(err)
	}
	if e == nil || e.Job.Id != id {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "cannot continue the list from job %q, because the job's record no longer exists", id).
			Hint("restart the list from the first page").At(field, 0)
	}
	return e.Job, nil
}

// serviceReplicaViews returns the unfinished replicas of a service, newest first, for a grouped
// newest-first list. Such a list shows replicas with their service, because they would otherwise
// appear long before it.
func serviceReplicaViews(st *state.State, job *pb.Job, req *pb.ListJobsRequest) (views []*pb.JobView) {
	if req.GetNewest() && req.GetGathered() && state.IsService(job) {
		for r := range st.Replicas(job.Id) {
			views = append(views, BuildJobView(st, r))
		}
		slices.Reverse(views)
	}
	return views
}

// unlistedArrayView returns the view of the array that contains job, unless listed has the array.
// It adds the job's parent to listed.
func unlistedArrayView(a *archive.Archive, st *state.State, job *pb.Job, listed map[string]bool, visible func(*pb.Job) bool) ([]*pb.JobView, error) {
	if job.Parent == "" || listed[job.Parent] {
		return nil, nil
	}
	listed[job.Parent] = true
	parent := st.Job(job.Parent)
	if parent == nil {
		e, err := a.FindJob(job.Parent)
		if err != nil {
			return nil, archiveReadError(err)
		}
		if e != nil && e.Job.Id == job.Parent {
			parent = e.Job
		}
	}
	if parent.GetSpec().GetArray() == nil || !visible(parent) {
		return nil, nil
	}
	return []*pb.JobView{BuildJobView(st, parent)}, nil
}

// mergeLiveAndArchived iterates over the requested jobs in live and the archived jobs in
// old, merged by submission order.
func mergeLiveAndArchived(st *state.State, live iter.Seq[*pb.Job], old []*state.ArchivedJob, req *pb.ListJobsRequest, visible func(*pb.Job) bool) iter.Seq[*pb.JobView] {
	return func(yield func(*pb.JobView) bool) {
		for job := range live {
			for len(old) > 0 {
				order := compareSubmitOrder(old[0].Job, job)
				if order > 0 != req.GetNewest() && order != 0 {
					break
				}
				if order != 0 && !yield(buildArchivedJobView(st, old[0])) { // order 0: the job is in both, and the state wins
					return
				}
				old = old[1:]
			}
			if !visible(job) || req.GetGathered() && (isArrayTask(st, job) || req.GetNewest() && state.IsReplica(job)) {
				continue
			}
			v := BuildJobView(st, job)
			if req.GetGathered() {
				v.CopiesRunning = countRunningArrayTasks(st, job)
			}
			if !yield(v) {
				return
			}
		}
		for _, e := range old {
			if !yield(buildArchivedJobView(st, e)) {
				return
			}
		}
	}
}

// jobsSkippingArrayTasks iterates over the jobs submitted before from, newest first. It seeks past
// the jobs of an array, which directly follow the array in submission order and may number ten
// thousand.
func jobsSkippingArrayTasks(st *state.State, from *pb.Job) iter.Seq[*pb.Job] {
	return func(yield func(*pb.Job) bool) {
		for skip := true; skip; {
			skip = false
			for job := range st.JobsFrom(from, true) {
				if skip = isArrayTask(st, job); skip {
					array := st.Job(job.Parent)
					from = &pb.Job{SubmitIndex: array.SubmitIndex, SubmitOrdinal: array.SubmitOrdinal + 1}
					break
				}
				if !yield(job) {
					return
				}
			}
		}
	}
}

func compareSubmitOrder(a, b *pb.Job) int {
	return cmp.Or(cmp.Compare(a.SubmitIndex, b.SubmitIndex), cmp.Compare(a.SubmitOrdinal, b.SubmitOrdinal))
}

// liveJobsFrom iterates over the jobs in the state after from, or before from if req.Newest is set.
func liveJobsFrom(st *state.State, from *pb.Job, req *pb.ListJobsRequest) iter.Seq[*pb.Job] {
	if req.GetAll() || req.GetNewest() {
		jobs := st.JobsFrom(from, req.GetNewest())
		if req.GetNewest() && req.GetGathered() {
			jobs = jobsSkippingArrayTasks(st, from)
		}
		return func(yield func(*pb.Job) bool) {
			for job := range jobs {
				if (req.GetAll() || !state.IsJobFinished(job.State)) && !yield(job) {
					return
				}
			}
		}
	}
	return func(yield func(*pb.Job) bool) {
		for skip := true; skip; {
			skip = false
			for _, job := range st.UnfinishedJobsFrom(from) {
				if from != nil && compareSubmitOrder(job, from) == 0 {
					continue
				}
				if skip = req.GetGathered() && isArrayTask(st, job); skip { // seek past the array's jobs, which directly follow the array
					array := st.Job(job.Parent)
					from = &pb.Job{SubmitIndex: job.SubmitIndex, SubmitOrdinal: max(job.SubmitOrdinal, array.SubmitOrdinal+uint32(array.Copies))}
					break
				}
				if !yield(job) {
					return
				}
			}
		}
	}
}

// BuildJobView returns a job's view from the state, without events. The view shares records with
// the state, so the records must not be modified.
func BuildJobView(st *state.State, job *pb.Job) *pb.JobView {
	v := &pb.JobView{Job: job, Index: st.Index(), Attempt: st.Attempt(job.Id, job.Epoch)}
	for task := range st.JobTasks(job.Id, job.Epoch) {
		v.Tasks = append(v.Tasks, task)
		if a := st.Allocation(task.Id); a != nil {
			v.Allocations = append(v.Allocations, a)
		}
	}
	if job.Spec.GetArray() != nil || state.IsService(job) {
		v.ChildrenGpuMilli = childrenGPUMilli(st, job)
	}
	return v
}

// childrenGPUMilli returns the GPUs that a parent's children have allocated, in thousandths.
func childrenGPUMilli(st *state.State, parent *pb.Job) (milli int64) {
	requestsGPUs := slices.ContainsFunc(parent.Spec.Roles, func(r *pb.RoleSpec) bool { return r.GetResources().GetGpus() > 0 })
	if !requestsGPUs && !parent.Spec.Placement.GetAnyNodeSize() {
		return 0
	}
	for child := range st.ActiveChildren(parent.Id) {
		for task := range st.JobTasks(child.Id, child.Epoch) {
			for _, device := range st.Allocation(task.Id).GetDevices() {
				milli += int64(device.ShareMilli)
			}
		}
	}
	return milli
}

// buildArchivedJobView is like BuildJobView for an archived job.
func buildArchivedJobView(st *state.State, e *state.ArchivedJob) *pb.JobView {
	v := &pb.JobView{Job: e.Job, Index: st.Index()}
	for _, a := range e.Attempts {
		if a.Epoch == e.Job.Epoch {
			v.Attempt = a
		}
	}
	for _, t := range e.Tasks {
		if t.Epoch == e.Job.Epoch {
			v.Tasks = append(v.Tasks, t)
		}
	}
	return v
}

// newJobFilter combines visible with the request's filters.
func newJobFilter(st *state.State, req *pb.ListJobsRequest, visible func(*pb.Job) bool) func(*pb.Job) bool {
	if len(req.GetState()) == 0 && len(req.GetLabel()) == 0 && req.GetUser() == "" &&
		req.GetQueue() == "" && req.GetName() == "" && req.GetFinishedSinceMs() <= 0 &&
		!req.GetOmitHelpers() && !req.GetOmitNested() {
		return visible
	}
	user := req.GetUser()
	for p := range st.Users() {
		if p.Name == user {
			user = p.Id // jobs store the user's ID
			break
		}
	}
	return func(job *pb.Job) bool {
		return (len(req.GetState()) == 0 || slices.Contains(req.GetState(), job.State)) &&
			(user == "" || job.User == user) &&
			state.IsQueueWithin(state.JobQueue(job.Spec), req.GetQueue()) &&
			strings.Contains(state.JobName(job.Spec), req.GetName()) &&
			(job.FinishedMs == 0 || job.FinishedMs >= req.GetFinishedSinceMs()) &&
			joblabels.Match(job, req.GetLabel()) &&
			(!req.GetOmitHelpers() || !isHelper(job)) &&
			(!req.GetOmitNested() || !isNested(job)) &&
			visible(job)
	}
}

// isHelper reports whether llmos submitted job for its own purposes.
func isHelper(job *pb.Job) bool {
	return job.GetStandby().GetOf() != "" || jobspec.IsEnvironmentBuild(job.Spec) || jobspec.IsEngineProbe(job.Spec)
}

// isNested reports whether job is a service of another job, or a child job that succeeded.
func isNested(job *pb.Job) bool {
	if job.GetServing().GetOwner() != nil {
		return true
	}
	return job.State == pb.JobState_JOB_STATE_SUCCEEDED && job.Parent != ""
}
