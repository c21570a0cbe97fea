package slurmcli

import (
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

// listJobs returns the requested jobs in submission order. It omits arrays, services and cron jobs,
// whose elements, replicas and runs are jobs of their own.
func (c *command) listJobs(ctx context.Context, req *pb.ListJobsRequest) (jobs []*job, _ error) {
	req.StoredOnly = true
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
			arrays[v.Job.Id] = v.Job
		} else if spec.Cron == nil && v.Job.Serving == nil {
			jobs = append(jobs, &job{Job: v.Job, view: v, array: arrays[v.Job.Parent], user: spec.Slurm.GetUser(), now: c.now})
		}
	}
	setPendingReasons(jobs)
	c.nameOwners(ctx, jobs)
	return jobs, c.nameHosts(ctx, jobs)
}

// setPendingReasons sets Slurm's reason codes. `llmos why` has the scheduler's own explanation.
func setPendingReasons(jobs []*job) {
	running, isBehind := map[*pb.Job]int32{}, map[string]bool{}
	for _, j := range jobs {
		if j.array != nil && !j.isPending() && !j.isFinished() {
			running[j.array]++
		}
	}
	for _, j := range jobs {
		switch limit := j.array.GetSpec().GetArray().GetParallel(); {
		case !j.isPending():
		case j.Held:
			j.reason = "JobHeldUser"
		case len(j.BlockedBy) > 0:
			j.reason = "Dependency"
		case j.RetryMs > j.now.UnixMilli():
			j.reason = "BeginTime"
		case limit > 0 && running[j.array] >= limit:
			j.reason = "JobArrayTaskLimit"
		case isBehind[j.Spec.Queue]:
			j.reason = "Priority"
		default:
			j.reason, isBehind[j.Spec.Queue] = "Resources", true
		}
	}
}

// nameOwners sets the user of the jobs that no Slurm command submitted.
func (c *command) nameOwners(ctx context.Context, jobs []*job) {
	unnamed := slices.DeleteFunc(slices.Clone(jobs), func(j *job) bool { return j.user != "" })
	names := c.ownerNames(ctx, unnamed)
	for _, j := range unnamed {
		j.user = *names[j.User]
	}
}

// ownerNames returns the names of the llmos users who own the jobs, by user ID.
func (c *command) ownerNames(ctx context.Context, jobs []*job) map[string]*string {
	names := map[string]*string{}
	for _, j := range jobs {
		if names[j.User] == nil {
			names[j.User] = new(j.User)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	c.cluster.NameUsers(ctx, slices.Collect(maps.Values(names)))
	return names
}

func (c *command) nameHosts(ctx context.Context, jobs []*job) error {
	names := map[string]string{}
	for _, j := range jobs {
		if j.isPending() || len(j.view.Tasks) == 0 {
			continue
		}
		if len(names) == 0 {
			nodes, err := c.listNodes(ctx)
			if err != nil {
				return err
			}
			for _, n := range nodes {
				names[n.Node.Id] = n.Node.Name
			}
		}
		seen := map[string]bool{}
		for _, t := range j.view.Tasks {
			if names[t.NodeId] == "" { // the node was removed
				names[t.NodeId] = t.NodeId
			}
			if !seen[t.NodeId] {
				seen[t.NodeId], j.hosts = true, append(j.hosts, names[t.NodeId])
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
	states                                         []int // positions in jobStates
	own                                            bool  // matches the caller's jobs, in addition to the jobs of users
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

// filterJobs returns the jobs that match f.
func (c *command) filterJobs(ctx context.Context, f jobFilter, jobs []*job) ([]*job, error) {
	has := func(list []string, value string) bool { return len(list) == 0 || slices.Contains(list, value) }
	jobs = slices.DeleteFunc(jobs, func(j *job) bool {
		return !has(f.names, j.name()) || !has(f.accounts, j.option("account")) || !has(f.qos, j.qos()) ||
			len(f.partitions) > 0 && !slices.ContainsFunc(strings.Split(j.partition(), ","), func(p string) bool { return has(f.partitions, p) }) ||
			len(f.states) > 0 && !slices.Contains(f.states, stateIndex(j.state())) ||
			len(f.hosts) > 0 && !slices.ContainsFunc(j.hosts, func(host string) bool { return has(f.hosts, host) })
	})
	return c.filterByUser(ctx, f, jobs)
}

// filterByUser applies the filter's users. A name matches the Unix account that submitted a job, or
// the llmos user who owns the job.
func (c *command) filterByUser(ctx context.Context, f jobFilter, jobs []*job) (selected []*job, err error) {
	if !f.hasUsers() || len(jobs) == 0 {
		return jobs, nil
	}
	var caller string
	if f.own {
		if caller, err = c.callerID(ctx); err != nil {
			return nil, err
		}
	}
	var owners map[string]*string
	if len(f.users) > 0 {
		owners = c.ownerNames(ctx, jobs)
	}
	for _, j := range jobs {
		isNamed := slices.ContainsFunc(f.users, func(name string) bool {
			return name == j.user || name == *owners[j.User] || j.Spec.Slurm != nil && name == j.uid()
		})
		if isNamed || f.own && j.User == caller {
			selected = append(selected, j)
		}
	}
	return selected, nil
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
