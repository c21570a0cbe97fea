package inspectcmd

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// listJobs returns the jobs that match the filters in req, up to the row limit. If parent is not
// nil, it returns only the children of parent. A shortened list keeps the running jobs.
func (f *psFlags) listJobs(ctx context.Context, s *clibase.Session, req *pb.ListJobsRequest, parent *pb.Job) (*pb.ListJobsResponse, error) {
	req.All = req.All || f.all
	req.Newest = req.All
	req.Stale = f.stale
	req.Gathered = !f.output.JSON && !f.copies
	req.Limit = f.limit
	limit := cmp.Or(int(f.limit), defaultPSLimit)
	if parent.GetSpec().GetArray() != nil {
		limit = max(limit, int(parent.Copies))
	}
	l := &psList{parent: parent, each: !req.Gathered, newest: req.Newest, jobs: map[string]*pb.JobView{}}
	resp := &pb.ListJobsResponse{}
	for page, err := range client.JobPages(ctx, s.ListJobs, req) {
		if err != nil {
			return nil, err
		}
		l.add(page.Jobs)
		resp.Index, resp.More = page.Index, page.More
		if len(l.jobs) >= limit && len(l.rows()) >= limit {
			break
		}
	}
	preferStarted := !f.all || f.limit == 0 // "ps -a -n N" lists the newest N jobs
	if resp.More && preferStarted {
		started, err := listStartedJobs(ctx, s.ListJobs, req)
		if err != nil {
			return nil, err
		}
		l.add(started)
	}
	rows := l.rows()
	if preferStarted {
		started, others := splitStartedRows(rows)
		rows = slices.Concat(started, others)
		if f.limit == 0 {
			limit = max(limit, len(started))
		}
	}
	if len(rows) > limit {
		resp.More = true
		l.remove(rows[limit:])
	}
	resp.Jobs = l.sorted()
	return resp, nil
}

// listStartedJobs returns all running and stopping jobs that match the filters in req.
func listStartedJobs(ctx context.Context, list client.ListJobsFunc, req *pb.ListJobsRequest) ([]*pb.JobView, error) {
	states := slices.DeleteFunc(slices.Clone(jobview.StartedJobStates), func(state pb.JobState) bool {
		return len(req.State) > 0 && !slices.Contains(req.State, state)
	})
	if len(states) == 0 {
		return nil, nil
	}
	req = proto.CloneOf(req)
	req.State = states
	req.All = false
	req.Limit = 0
	return client.AllJobs(ctx, list, req)
}

func splitStartedRows(rows []jobview.PSRow) (started, others []jobview.PSRow) {
	for _, row := range rows {
		if row.HasStarted() {
			started = append(started, row)
		} else {
			others = append(others, row)
		}
	}
	return started, others
}

// psList merges the jobs of several responses.
type psList struct {
	parent *pb.Job // if set, only this job's children are kept
	each   bool    // array jobs and replicas have separate rows
	newest bool
	jobs   map[string]*pb.JobView // by ID
}

func (l *psList) add(views []*pb.JobView) {
	for _, v := range views {
		if l.parent == nil || v.GetJob().GetParent() == l.parent.Id {
			l.jobs[v.GetJob().GetId()] = v
		}
	}
}

func (l *psList) remove(rows []jobview.PSRow) {
	for _, row := range rows {
		job := row.View.GetJob()
		delete(l.jobs, job.GetId())
		if !l.each && jobview.GroupsChildren(job) {
			for _, child := range row.Children {
				delete(l.jobs, child.Job.Id)
			}
		}
	}
}

// sorted returns the jobs in submission order.
func (l *psList) sorted() []*pb.JobView {
	return slices.SortedFunc(maps.Values(l.jobs), func(x, y *pb.JobView) int {
		return cmp.Or(
			cmp.Compare(x.Job.GetSubmitIndex(), y.Job.GetSubmitIndex()),
			cmp.Compare(x.Job.GetSubmitOrdinal(), y.Job.GetSubmitOrdinal()),
			cmp.Compare(x.Job.GetId(), y.Job.GetId()),
		)
	})
}

// rows returns the rows in the order of paging.
func (l *psList) rows() []jobview.PSRow {
	rows := jobview.GroupJobsIntoRows(l.sorted(), l.each)
	if l.newest {
		slices.Reverse(rows)
	}
	return rows
}
