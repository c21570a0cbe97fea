package jobreport

import (
	"iter"
	"slices"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/archive"
)

// Limits on a list of named jobs.
const (
	maxNamedJobs    = 10_000  // names in the request
	maxSelectedJobs = 200_000 // jobs, including array elements
)

// NameResolver returns the ID or name to look up for a job name in a request. It considers only the
// jobs that pass filter.
type NameResolver func(name string, filter func(*pb.Job) bool) (string, error)

// selectNamedJobs iterates in submission order over the named jobs. An array is listed with its
// elements, and an element with its array.
func selectNamedJobs(a *archive.Archive, st *state.State, names []string, resolve NameResolver, p archive.ListOptions) (iter.Seq[*pb.JobView], error) {
	if len(names) > maxNamedJobs {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request names %d jobs; the limit is %d", len(names), maxNamedJobs).At("jobs", 0)
	}
	s := &jobSelection{archive: a, st: st, filter: p.Filter, seen: map[string]bool{}, expanded: map[string]bool{}}
	for _, name := range names {
		resolved, err := resolve(name, p.Filter)
		if err != nil {
			return nil, err
		}
		job := s.add(resolved)
		if job.GetParent() != "" && job.Replica == nil {
			s.add(job.Parent)
		}
		if job.GetSpec().GetArray() != nil {
			s.addElements(job)
		}
		if s.err != nil {
			return nil, archiveReadError(s.err)
		}
		if len(s.views) > maxSelectedJobs {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "the request selects more than %d jobs", maxSelectedJobs).Hint("name fewer arrays").At("jobs", 0)
		}
	}
	order := func(x, y *pb.Job) int {
		if p.Reverse {
			return compareSubmitOrder(y, x)
		}
		return compareSubmitOrder(x, y)
	}
	views := slices.DeleteFunc(s.views, func(v *pb.JobView) bool { return p.After != nil && order(v.Job, p.After) <= 0 })
	slices.SortFunc(views, func(x, y *pb.JobView) int { return order(x.Job, y.Job) })
	return slices.Values(views), nil
}

// jobSelection collects the views of distinct jobs.
type jobSelection struct {
	archive        *archive.Archive
	st             *state.State
	filter         func(*pb.Job) bool
	seen, expanded map[string]bool // by job ID
	views          []*pb.JobView
	err            error // the first error from the archive
}

// add selects a live or archived job and returns it. It returns nil if no job passes the filter.
func (s *jobSelection) add(name string) *pb.Job {
	var v *pb.JobView
	for job := range s.st.JobsMatching(name) {
		if s.filter(job) {
			v = BuildJobView(s.st, job)
			break
		}
	}
	if v == nil && s.err == nil {
		var e *state.ArchivedJob
		if e, s.err = findArchivedArrayTask(s.archive, s.st, name, s.filter); e == nil && s.err == nil {
			e, s.err = s.archive.FindJobFunc(name, s.filter)
		}
		if e != nil {
			v = buildArchivedJobView(s.st, e)
		}
	}
	if v != nil && !s.seen[v.Job.Id] {
		s.seen[v.Job.Id], s.views = true, append(s.views, v)
	}
	return v.GetJob()
}

func (s *jobSelection) addElements(array *pb.Job) {
	if s.expanded[array.Id] {
		return
	}
	s.expanded[array.Id] = true
	live := int32(0)
	for element := range s.st.Children(array.Id) {
		s.add(element.Id)
		live++
	}
	if live == array.Copies || s.err != nil {
		return
	}
	// The elements directly follow the array in submission order.
	old, err := s.archive.ListJobs(archive.ListOptions{After: array, Limit: int(array.Copies - live)})
	s.err = err
	for _, e := range old {
		if e.Job.Parent == array.Id && !s.seen[e.Job.Id] && s.filter(e.Job) {
			s.seen[e.Job.Id], s.views = true, append(s.views, buildArchivedJobView(s.st, e))
		}
	}
}
