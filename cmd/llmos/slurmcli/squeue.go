package slurmcli

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
)

// minJobAge is how long squeue and scontrol show a finished job, as in Slurm's default configuration.
const minJobAge = 5 * time.Minute

func constant[R any](text string) func(R) string { return func(R) string { return text } }

func optionOr(name, absent string) func(*job) string {
	return func(j *job) string { return cmp.Or(j.option(name), absent) }
}

func squeueFields() []field[*job] {
	return []field[*job]{
		{'a', "account", "ACCOUNT", optionOr("account", "(null)")},
		{'A', "jobid", "JOBID", (*job).rawID},
		{'b', "tres-per-node", "TRES_PER_NODE", func(j *job) string { return cmp.Or(j.gresPerNode(), "N/A") }},
		{0, "gres", "TRES_PER_NODE", func(j *job) string { return cmp.Or(j.gresPerNode(), "N/A") }},
		{'B', "batchhost", "EXEC_HOST", func(j *job) string { return cmp.Or(cmp.Or(j.hosts...), "n/a") }},
		{'c', "mincpus", "MIN_CPUS", func(j *job) string { return strconv.Itoa(j.minCPUs()) }},
		{'C', "numcpus", "CPUS", func(j *job) string { return strconv.Itoa(j.share().CPUs) }},
		{'d', "mintmpdisk", "MIN_TMP_DISK", constant[*job]("0")},
		{'D', "numnodes", "NODES", func(j *job) string { return strconv.Itoa(j.nodeCount()) }},
		{'e', "endtime", "END_TIME", func(j *job) string {
			if j.isPending() {
				return "N/A"
			}
			return formatTime(j.endMS(), "NONE")
		}},
		{'E', "dependency", "DEPENDENCY", (*job).dependency},
		{'f', "feature", "FEATURES", optionOr("constraint", "(null)")},
		{'F', "arrayjobid", "ARRAY_JOB_ID", (*job).arrayID},
		{'g', "groupname", "GROUP", (*job).groupName},
		{'G', "groupid", "GROUP", (*job).gid},
		{'i', "jobarrayid", "JOBID", (*job).id},
		{'j', "name", "NAME", (*job).name},
		{'k', "comment", "COMMENT", optionOr("comment", "(null)")},
		{'K', "arraytaskid", "ARRAY_TASK_ID", (*job).arrayIndex},
		{'l', "timelimit", "TIME_LIMIT", func(j *job) string { return formatLimit(j.limit(), j.limit(), slurm.FormatDuration) }},
		{'L', "timeleft", "TIME_LEFT", func(j *job) string { return formatLimit(j.limit(), j.limit()-j.elapsed(), slurm.FormatDuration) }},
		{'m', "minmemory", "MIN_MEMORY", (*job).minMemory},
		{'M', "timeused", "TIME", func(j *job) string { return slurm.FormatDuration(j.elapsed()) }},
		{'n', "reqnodes", "REQ_NODES", optionOr("nodelist", "")},
		{'N', "nodelist", "NODELIST", func(j *job) string { return slurm.FoldHosts(j.hosts) }},
		{'o', "command", "COMMAND", (*job).command},
		{'p', "priority", "PRIORITY", func(j *job) string { return fmt.Sprintf("%.14f", float64(j.priority())/100) }},
		{'P', "partition", "PARTITION", (*job).partition},
		{'q', "qos", "QOS", (*job).qos},
		{'Q', "prioritylong", "PRIORITY", func(j *job) string { return strconv.Itoa(j.priority()) }},
		{'r', "reason", "REASON", (*job).reasonText},
		{'R', "reasonlist", "NODELIST(REASON)", func(j *job) string {
			if reason := j.reasonText(); reason != "None" {
				return "(" + reason + ")"
			}
			return slurm.FoldHosts(j.hosts)
		}},
		{'S', "starttime", "START_TIME", func(j *job) string { return formatTime(j.expectedStartMS(), "N/A") }},
		{'t', "statecompact", "ST", func(j *job) string { return jobStates[stateIndex(j.state())][1] }},
		{'T', "state", "STATE", (*job).state},
		{'u', "username", "USER", func(j *job) string { return j.user }},
		{'U', "userid", "UID", (*job).uid},
		{'v', "reservation", "RESERVATION", func(j *job) string { return orNull(j.Spec.Reservation) }},
		{'V', "submittime", "SUBMIT_TIME", func(j *job) string { return formatTime(j.SubmittedMs, "N/A") }},
		{'w', "wckey", "WCKEY", optionOr("wckey", "(null)")},
		{'W', "licenses", "LICENSES", constant[*job]("(null)")},
		{'x', "excnodes", "EXC_NODES", optionOr("exclude", "")},
		{'y', "nice", "NICE", (*job).nice},
		{'Y', "schednodes", "SCHEDNODES", constant[*job]("(null)")},
		{'Z', "workdir", "WORK_DIR", (*job).workDir},
		{0, "cpus-per-task", "CPUS_PER_TASK", optionOr("cpus-per-task", "1")},
		{0, "exit_code", "EXIT_CODE", func(j *job) string { code, signal := j.exit(); return strconv.Itoa(code<<8 | signal) }},
		{0, "numtasks", "TASKS", func(j *job) string { return strconv.Itoa(j.share().Tasks) }},
		{0, "restartcnt", "RESTART_COUNT", func(j *job) string { return strconv.Itoa(j.restarts()) }},
		{0, "stdout", "STDOUT", func(j *job) string { path, _ := j.outputPaths(); return path }},
		{0, "stderr", "STDERR", func(j *job) string { _, path := j.outputPaths(); return path }},
		{0, "tres-alloc", "TRES_ALLOC", func(j *job) string { return tres(j.share(), j.nodeCount()) }},
		{0, "tres", "TRES_ALLOC", func(j *job) string { return tres(j.share(), j.nodeCount()) }},
	}
}

// listRecentJobs applies f to the named jobs, or else to all unfinished jobs and with finished the jobs
// that have finished recently. Like Slurm, it fails if the only named job is unknown.
func (c *command) listRecentJobs(ctx context.Context, ids []string, finished bool, f jobFilter) ([]*job, error) {
	req := &pb.ListJobsRequest{Jobs: withoutSteps(ids)}
	if finished && len(ids) == 0 {
		req.FinishedSinceMs = c.now.Add(-minJobAge).UnixMilli()
	}
	jobs, err := c.listJobs(ctx, req, f)
	if err == nil && len(ids) == 1 && len(jobs) == 0 {
		err = c.checkJobExists(ctx, req.Jobs[0])
	}
	return slices.DeleteFunc(jobs, func(j *job) bool { return !finished && j.isFinished() }), err
}

// checkJobExists prints Slurm's error and fails if id selects no job, whatever the filters are.
func (c *command) checkJobExists(ctx context.Context, id string) error {
	// An array precedes its elements, so the limit has room for both.
	req := &pb.ListJobsRequest{Jobs: []string{id}, StoredOnly: true, Brief: true, Limit: 2}
	resp, err := call(ctx, c, (*client.Client).ListJobs, req)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(resp.Jobs, func(v *pb.JobView) bool { return !isParent(v.Job) }) {
		fmt.Fprintln(os.Stderr, "slurm_load_jobs error: Invalid job id specified")
		return exitCode(1)
	}
	return nil
}

func (c *command) squeue(ctx context.Context) error {
	v, fields := c.options, squeueFields()
	format := "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R"
	if v.Has("start") {
		format, v["states"] = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R", cmp.Or(v["states"], "PD")
	} else if v.Has("long") {
		format = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R"
	}
	filter, err1 := c.newJobFilter("states", "account")
	ids, err2 := expandJobIDs(append(c.operands, v["jobs"], v["steps"])...)
	if err := cmp.Or(err1, err2); err != nil {
		return err
	}
	wantsFinished := v.Has("states") && (len(filter.states) == 0 || slices.ContainsFunc(filter.states, func(i int) bool { return i >= stateIndex("CD") && i < stateIndex("CG") }))
	jobs, err := c.listRecentJobs(ctx, ids, wantsFinished, filter)
	if err != nil {
		return err
	}
	if v.Has("steps") {
		return c.printSteps(ctx, jobs)
	}
	t, err := chooseTable(c, format, fields)
	if err != nil {
		return err
	}
	if !v.Has("array") {
		jobs = collapseArrays(jobs)
	}
	sortJobs(jobs)
	if err := sortRows(jobs, v["sort"], fields); err != nil {
		return err
	}
	if v.Has("long") && !v.Has("noheader") {
		c.printf("%s\n", c.now.Format(time.ANSIC))
	}
	t.print(c, jobs)
	return nil
}

// sortJobs sorts by partition, state, descending priority and nice value, and keeps the
// submission order otherwise.
func sortJobs(jobs []*job) {
	type key struct {
		partition       string
		state, priority int
		nice            int32
		*job
	}
	keys := make([]key, len(jobs))
	for i, j := range jobs {
		keys[i] = key{j.partition(), stateIndex(j.state()), j.priority(), slurm.Nice(j.Spec), j}
	}
	slices.SortStableFunc(keys, func(a, b key) int {
		return cmp.Or(cmp.Compare(a.partition, b.partition), a.state-b.state, b.priority-a.priority, cmp.Compare(a.nice, b.nice))
	})
	for i, k := range keys {
		jobs[i] = k.job
	}
}

// stepRow is a step together with its job.
type stepRow struct {
	job  *job
	step *pb.SlurmStep
}

func (r stepRow) elapsed() time.Duration {
	return wholeSeconds(r.step.StartedMs, cmp.Or(r.step.EndedMs, r.job.now.UnixMilli()))
}

// runningSteps returns the steps of the jobs that have not ended.
func (c *command) runningSteps(ctx context.Context, jobs []*job) (rows []stepRow) {
	for _, j := range jobs {
		for _, s := range c.steps(ctx, j) {
			if s.EndedMs == 0 {
				rows = append(rows, stepRow{j, s})
			}
		}
	}
	return rows
}

func (c *command) printSteps(ctx context.Context, jobs []*job) error {
	t, err := chooseTable(c, "%.15i %.8j %.9P %.8u %.9M %N", []field[stepRow]{
		{'i', "stepid", "STEPID", func(r stepRow) string { return r.job.id() + stepSuffix(r.step) }},
		{'j', "stepname", "NAME", func(r stepRow) string { return r.step.Name }},
		{'A', "numtasks", "TASKS", func(r stepRow) string { return strconv.Itoa(int(r.step.Tasks)) }},
		{'P', "partition", "PARTITION", func(r stepRow) string { return r.job.partition() }},
		{'u', "username", "USER", func(r stepRow) string { return r.job.user }},
		{'M', "timeused", "TIME", func(r stepRow) string { return slurm.FormatDuration(r.elapsed()) }},
		{'S', "starttime", "START_TIME", func(r stepRow) string { return formatTime(r.step.StartedMs, "N/A") }},
		{'N', "nodelist", "NODELIST", func(r stepRow) string { return r.step.Nodes }},
	})
	if err == nil {
		t.print(c, c.runningSteps(ctx, jobs))
	}
	return err
}
