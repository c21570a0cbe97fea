package slurmcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc"

	"llmos/proto/client"
	"llmos/proto/indices"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// listJobs returns the requested jobs that match f, in submission order. It omits arrays, services and
// cron jobs, whose elements, replicas and runs are jobs of their own.
func (c *command) listJobs(ctx context.Context, req *pb.ListJobsRequest, f jobFilter) (jobs []*job, err error) {
	if f.own {
		if f.owner, err = c.callerID(ctx); err != nil {
			return nil, err
		}
	}
	req.StoredOnly = true
	req.Slurm = f.toProto()
	arrays := map[string]*pb.Job{}
	list := func(ctx context.Context, req *pb.ListJobsRequest, _ ...grpc.CallOption) (*pb.ListJobsResponse, error) {
		return call(ctx, c, (*client.Client).ListJobs, req)
	}
	views, err := client.AllJobs(ctx, list, req)
	if err != nil {
		return nil, err
	}
	for _, v := range views {
		if spec := v.Job.Spec; spec.Array != nil {
			arrays[v.Job.Id] = cmp.Or(arrays[v.Job.Id], v.Job) // several pages can have the array
		} else if !isParent(v.Job) {
			j := &job{Job: v.Job, view: v, array: arrays[v.Job.Parent], user: spec.Slurm.GetUser(), reason: v.SlurmReason, now: c.now}
			jobs = append(jobs, j)
		}
	}
	c.nameOwners(ctx, jobs)
	if err := c.nameHosts(ctx, jobs); err != nil {
		return nil, err
	}
	return jobs, nil
}

// isParent reports whether j is an array, a cron job or a service.
func isParent(j *pb.Job) bool { return j.Spec.Array != nil || j.Spec.Cron != nil || j.Serving != nil }

// nameOwners sets the user of the jobs that no Slurm command submitted.
func (c *command) nameOwners(ctx context.Context, jobs []*job) {
	unnamed := slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return j.user != "" })
	names := map[string]*string{}
	for _, j := range unnamed {
		if names[j.User] == nil {
			names[j.User] = new(j.User)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c.cluster.NameUsers(ctx, slices.Collect(maps.Values(names)))
	for _, j := range unnamed {
		j.user = *names[j.User]
	}
}

// nameHosts sets the hosts of the jobs that have started.
func (c *command) nameHosts(ctx context.Context, jobs []*job) error {
	started := slices.DeleteFunc(slices.Clone(jobs), (*job).isPending)
	names := map[string]string{}
	for _, j := range started {
		for _, t := range j.view.Tasks {
			names[t.NodeId] = t.NodeId // a removed node has no name
		}
	}
	if len(names) == 0 {
		return nil
	}
	resp, err := c.listNodes(ctx, &pb.SlurmNodeFilter{Nodes: slices.Collect(maps.Keys(names))})
	if err != nil {
		return err
	}
	for _, n := range resp.Nodes {
		names[n.Node.Id] = cmp.Or(n.Node.Name, n.Node.Id)
	}
	for _, j := range started {
		seen := map[string]bool{}
		for _, t := range j.view.Tasks {
			if !seen[t.NodeId] {
				seen[t.NodeId] = true
				j.hosts = append(j.hosts, names[t.NodeId])
			}
		}
	}
	return nil
}

// collapseArrays replaces the pending elements of each array that have not started yet with one row.
func collapseArrays(jobs []*job) (rows []*job) {
	type group struct {
		array *pb.Job
		held  bool
	}
	first, pending := map[group]*job{}, map[group][]int32{}
	for _, j := range jobs {
		if j.array == nil || !j.isPending() || j.Epoch > 0 {
			rows = append(rows, j)
			continue
		}
		g := group{j.array, j.Held}
		if pending[g] = append(pending[g], j.ArrayIndex); first[g] == nil {
			first[g], rows = j, append(rows, j)
		}
	}
	for g, j := range first {
		var numbers []string
		for index := range indices.From(pending[g]).All() {
			numbers = append(numbers, strconv.Itoa(int(index)))
		}
		if j.indices = slurm.FoldNumbers(numbers); g.array.Spec.Array.Parallel > 0 {
			j.indices += fmt.Sprintf("%%%d", g.array.Spec.Array.Parallel)
		}
	}
	return rows
}

// expandJobIDs expands ranges of array elements, as in 12_[1-3], and splits comma-separated IDs.
func expandJobIDs(lists ...string) (ids []string, _ error) {
	size := 0
	for _, list := range lists {
		if before, limit, hasLimit := strings.Cut(list, "%"); hasLimit { // as squeue prints a pending array
			list = before + strings.TrimLeft(limit, "0123456789")
		}
		expanded, err := slurm.ExpandHosts(strings.ReplaceAll(list, "_*", ""))
		for _, id := range expanded {
			size += len(id)
		}
		if errors.Is(err, slurm.ErrListTooLarge) || size > slurm.MaxExpandedBytes {
			return nil, errors.New("the list of job IDs is too large; use smaller ranges, or select a whole array by its number")
		}
		if err != nil {
			//lint:ignore ST1005 Slurm's words
			return nil, fmt.Errorf("Invalid job id %s", list)
		}
		ids = append(ids, expanded...)
	}
	return ids, nil
}

// withoutSteps removes the step from IDs such as 12.0.
func withoutSteps(ids []string) []string {
	jobs := make([]string, len(ids))
	for i, id := range ids {
		jobs[i], _, _ = strings.Cut(id, ".")
	}
	return jobs
}

// jobFilter selects jobs by the options that several commands share. An empty list matches every job.
type jobFilter struct {
	users, names, partitions, accounts, qos, hosts []string
	states                                         []int  // positions in jobStates
	own                                            bool   // matches the caller's jobs, in addition to the jobs of users
	owner                                          string // the caller's ID; listJobs sets it if own is true
	submittedBeforeMS                              int64  // 0 means no limit
}

func (f *jobFilter) toProto() *pb.SlurmJobFilter {
	filter := &pb.SlurmJobFilter{
		Users:             validUTF8(f.users),
		Names:             validUTF8(f.names),
		Partitions:        validUTF8(f.partitions),
		Accounts:          validUTF8(f.accounts),
		Qos:               validUTF8(f.qos),
		Nodes:             validUTF8(f.hosts),
		SubmittedBeforeMs: f.submittedBeforeMS,
	}
	if f.own {
		filter.Owners = []string{f.owner}
	}
	for _, i := range f.states {
		filter.States = append(filter.States, jobStates[i][0])
	}
	return filter
}

// validUTF8 replaces the bytes that a request cannot encode.
func validUTF8(values []string) (valid []string) {
	for _, value := range values {
		valid = append(valid, strings.ToValidUTF8(value, "\uFFFD"))
	}
	return valid
}

// newJobFilter reads the filter options, which have different names in different commands.
func (c *command) newJobFilter(stateOption, accountOption string) (f jobFilter, err error) {
	v := c.options
	f = jobFilter{users: v.List("user"), names: v.List("name"), partitions: v.List("partition"), accounts: v.List(accountOption), qos: v.List("qos")}
	f.own = v.Has("me") || slices.ContainsFunc(f.users, c.namesCaller)
	f.users = slices.DeleteFunc(f.users, c.namesCaller)
	if v.Has("me") {
		f.users = nil
	}
	for _, name := range v.List(stateOption) {
		if strings.EqualFold(name, "all") {
			f.states = nil
			break
		}
		if f.states = append(f.states, stateIndex(name)); stateIndex(name) < 0 {
			//lint:ignore ST1005 Slurm's words
			return f, fmt.Errorf("Invalid job state specified: %s", name)
		}
	}
	f.hosts, err = slurm.ExpandHosts(v["nodelist"])
	return f, err
}

func (f *jobFilter) hasUsers() bool { return f.own || len(f.users) > 0 }

// onlyOwnJobs limits a filter without users to the caller's jobs, unless the caller is a superuser.
func (c *command) onlyOwnJobs(ctx context.Context, f *jobFilter) error {
	if f.hasUsers() {
		return nil
	}
	isSuperuser, err := c.isSuperuser(ctx)
	f.own = !isSuperuser
	return err
}

// steps returns the batch script and the steps of a job's latest attempt.
func (c *command) steps(ctx context.Context, j *job) []*pb.SlurmStep {
	if j.Spec.Slurm == nil || j.isPending() || len(j.hosts) == 0 {
		return nil
	}
	if j.state() == "RUNNING" {
		ctx, cancel := context.WithTimeout(ctx, stepQueryTimeout)
		defer cancel()
		if client, err := c.connectToJob(ctx, j.view); err == nil { // fails for another user's job
			if d, err := client.Describe(ctx); err == nil {
				return d.Steps
			}
		}
	}
	if j.isFinished() && len(j.SlurmSteps) > 0 || !j.Spec.Slurm.Batch {
		return j.SlurmSteps
	}
	code, signal := j.exit()
	first := j.Spec.Roles[0].Resources
	if j.Allocated != nil && len(j.hosts) == 1 {
		first = j.Allocated
	}
	return []*pb.SlurmStep{{Id: slurm.BatchStep, Name: "batch", Nodes: j.hosts[0], NodeCount: 1, Tasks: 1, Cpus: slurm.WholeCPUs(first.GetCpuMilli()), Gpus: first.GetGpus(),
		StartedMs: j.startMS(), EndedMs: j.FinishedMs, ExitCode: int32(code), Signal: int32(signal)}}
}

// stepQueryTimeout limits the query for the steps of one running job.
const stepQueryTimeout = callTimeout / 6

// stepSuffix returns the part of a step's ID that follows the job's ID.
func stepSuffix(s *pb.SlurmStep) string {
	if s.Id == slurm.BatchStep {
		return ".batch"
	}
	return "." + strconv.Itoa(int(s.Id))
}
