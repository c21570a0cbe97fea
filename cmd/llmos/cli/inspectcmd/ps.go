package inspectcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/client"
	"llmos/proto/joblabels"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

const (
	defaultPSLimit   = 1000        // rows shown without --limit
	minShownTimeLeft = time.Minute // shorter estimates are not useful
)

// psFlags holds the flags of `llmos ps`.
type psFlags struct {
	conn   clibase.ConnectionFlags
	output clibase.OutputFormat
	all    bool
	stale  bool
	copies bool
	limit  int32

	user, queue string
	states      []string
	labels      []string
}

func (f *psFlags) hasFilters() bool {
	return f.user != "" || f.queue != "" || len(f.states) > 0 || len(f.labels) > 0
}

// PSCommand returns the command llmos ps.
func PSCommand(a *clibase.App) *cobra.Command {
	o := &psFlags{output: clibase.OutputFormat{HasWide: true}}
	cmd := &cobra.Command{
		Use: "ps [JOB...]", Short: "List jobs and services", Args: cobra.ArbitraryArgs,
		Long: `List pending and running jobs and services. Each row shows a job's progress, and either its nodes or
the reason why the job is pending. Use -a to include finished jobs, with the newest job last.

A service's row shows the number of ready and desired replicas, and the request rate. A cron job's
row shows the time of the next run. A job array or a service appears as one row unless you set
--copies. The services of a job are indented below the job.

A list of more than 1000 rows is shortened, but keeps all running jobs. With --limit, running jobs
take precedence over other jobs. With both -a and --limit, the command lists the newest jobs.

With JOB arguments, the command lists only those jobs, even if the jobs have finished. Use -o wide to
add each job's owner and priority, and to prevent truncation.`,
		Example: "  llmos ps\n  llmos ps -a\n  llmos ps -o wide train\n  llmos ps --user ann --state pending,running\n  llmos ps --copies\n  llmos ps -o json",
		RunE: func(cmd *cobra.Command, args []string) error {
			states, err := parseJobStates(o.states)
			if err != nil {
				return err
			}
			if err := joblabels.Validate(o.labels, "--label"); err != nil {
				return err
			}
			if o.limit < 0 {
				return clibase.InvalidInputf("invalid limit %d: must not be negative", o.limit).At("--limit", 0)
			}
			if len(args) > 0 && (o.hasFilters() || o.limit != 0) {
				return clibase.InvalidInputf("job arguments cannot be combined with --user, --queue, --state, --label or --limit").
					Hint("omit either the jobs or the flags")
			}
			return a.WithSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				jobs, err := o.selectJobs(ctx, s, args, states)
				if err != nil {
					return err
				}
				return a.PrintResult(&o.output, jobs, func() {
					if len(jobs.Jobs) == 0 && o.hasFilters() {
						a.Eprintf("no jobs match the filters\n")
						return
					}
					if o.output.Wide && len(jobs.Jobs) > 0 {
						clibase.ReplaceUserIDs(ctx, s, jobs.Jobs, func(v *pb.JobView) *string { return &v.Job.User })
						showWideJobs(a, jobs, fetchNodeNamesIfRunning(ctx, s, jobs), o.copies)
						return
					}
					ShowJobs(a, jobs, fetchNodeNamesIfRunning(ctx, s, jobs), o.all, o.copies)
				})
			})
		},
	}
	o.conn.AddFlags(cmd)
	o.output.AddFlag(cmd)
	cmd.Flags().BoolVarP(&o.all, "all", "a", false, "include finished jobs")
	cmd.Flags().BoolVar(&o.copies, "copies", false, "list each job of a job array and each replica of a service in a separate row")
	cmd.Flags().BoolVar(&o.stale, "stale", false, "read from the contacted server instead of the leader; the result may be out of date")
	cmd.Flags().Int32VarP(&o.limit, "limit", "n", 0, "list at most `N` jobs (default: 1000)")
	cmd.Flags().StringVar(&o.user, "user", "", "list only the jobs of `USER`")
	cmd.Flags().StringVar(&o.queue, "queue", "", "list only the jobs in `QUEUE` and its child queues")
	cmd.Flags().StringSliceVar(&o.states, "state", nil, "list only the jobs in these comma-separated `STATES`: "+jobStateNames)
	cmd.Flags().StringArrayVar(&o.labels, "label", nil,
		"list only the jobs that have the label `NAME=VALUE` (repeatable; a job must have every label)")
	return cmd
}

const jobStateNames = "pending, running, stopping, scheduled, succeeded, failed or cancelled"

// parseJobStates parses the values of --state.
func parseJobStates(names []string) (states []pb.JobState, err error) {
	for _, name := range names {
		value := pb.JobState_value["JOB_STATE_"+strings.ToUpper(name)]
		if value == 0 {
			return nil, clibase.InvalidInputf("unknown job state %q", name).Hint("use %s", jobStateNames).At("--state", 0)
		}
		states = append(states, pb.JobState(value))
	}
	return states, nil
}

// selectJobs returns the named jobs, or the jobs that match the filters if there are no names.
func (f *psFlags) selectJobs(ctx context.Context, s *clibase.Session, names []string, states []pb.JobState) (*pb.ListJobsResponse, error) {
	if len(names) == 0 {
		return f.listJobs(ctx, s, &pb.ListJobsRequest{User: f.user, Queue: f.queue, State: states, Label: f.labels}, nil)
	}
	out, seen := &pb.ListJobsResponse{}, map[string]bool{}
	add := func(v *pb.JobView) {
		if !seen[v.GetJob().GetId()] {
			seen[v.GetJob().GetId()], out.Jobs = true, append(out.Jobs, v)
		}
	}
	for len(names) > 0 {
		view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: names[0], Stale: f.stale})
		if err != nil {
			return nil, err
		}
		names = slices.Concat(view.ServiceIds, names[1:])
		add(view)
		out.Index = view.Index
		job := view.GetJob()
		if job.GetCopies() == 0 || !f.copies && !jobview.IsService(job) { // a service's row counts its replicas
			continue
		}
		req := &pb.ListJobsRequest{Name: job.GetSpec().GetName(), Queue: job.GetSpec().GetQueue(), All: client.Finished(job.State)}
		req.After = job.Id // children are newer than their parent
		related, err := f.listJobs(ctx, s, req, job)
		if err != nil {
			return nil, err
		}
		out.More = out.More || related.More
		for _, v := range related.Jobs {
			add(v)
		}
	}
	return out, nil
}

// fetchNodeNamesIfRunning returns node names by ID. It skips the request if no listed job is
// running.
func fetchNodeNamesIfRunning(ctx context.Context, s *clibase.Session, jobs *pb.ListJobsResponse) map[string]string {
	for _, v := range jobs.Jobs {
		if v.GetJob().GetState() == pb.JobState_JOB_STATE_RUNNING {
			return clibase.FetchNodeNames(ctx, s)
		}
	}
	return map[string]string{}
}

// ShowJobs prints the table of llmos ps. nodes maps node IDs to names.
func ShowJobs(a *clibase.App, jobs *pb.ListJobsResponse, nodes map[string]string, all, copies bool) {
	if len(jobs.Jobs) == 0 {
		if all {
			a.Eprintf("no jobs found; to submit a job, run: llmos run -- echo hello\n")
		} else {
			a.Eprintf("no pending or running jobs; to include finished jobs, run: llmos ps -a\n")
		}
		return
	}
	a.PrintTable(jobTable(a, jobs, nodes, copies))
	warnOfMoreJobs(a, jobs)
}

// showWideJobs prints the job table with the columns USER and PRIORITY, and does not truncate rows.
func showWideJobs(a *clibase.App, jobs *pb.ListJobsResponse, nodes map[string]string, copies bool) {
	const afterQueue = 3
	t := jobTable(a, jobs, nodes, copies)
	t.Header, t.OptionalColumns = slices.Insert(t.Header, afterQueue, "USER", "PRIORITY"), nil
	for i, row := range jobview.GroupJobsIntoRows(jobs.Jobs, copies) {
		job := row.View.GetJob()
		t.Rows[i] = slices.Insert(t.Rows[i], afterQueue, clibase.PlainCell(cmp.Or(job.GetUser(), "-")), clibase.PlainCell(fmt.Sprint(job.GetSpec().GetPriority())))
	}
	a.PrintData("%s", a.RenderTable(t, 0))
	warnOfMoreJobs(a, jobs)
}

func warnOfMoreJobs(a *clibase.App, jobs *pb.ListJobsResponse) {
	if jobs.More {
		a.Eprintf("more jobs exist than are shown; to list more, raise --limit\n")
	}
}

func jobTable(a *clibase.App, jobs *pb.ListJobsResponse, nodes map[string]string, copies bool) *clibase.Table {
	t := &clibase.Table{Header: []string{"ID", "STATE", "QUEUE", "TASKS", "GPUS", "PROGRESS", "AGE", "WHY/NODE"}, OptionalColumns: []int{2, 6, 3, 4, 5}, TruncateNames: true}
	run := "" // ID of the last job that is not a part of another
	for _, l := range jobview.GroupJobsIntoRows(jobs.Jobs, copies) {
		v := l.View
		job := v.GetJob()
		id := job.GetId()
		if owner := job.GetServing().GetOwner().GetJobId(); owner != "" && owner == run {
			id = "  " + id
		} else if !jobview.IsReplica(job) {
			run = id
		}
		state := jobview.JobStateName(job)
		tasks, gpus, progress, where := "-", jobview.FormatJobGPUs(v), jobview.FormatJobProgress(v),
			jobview.FormatLocationOrReason(v, nodes)
		switch {
		case jobview.IsService(job):
			s := jobview.CountReplicaStates(l.Children)
			state, tasks, gpus = l.ServiceStateName(s), fmt.Sprintf("%d/%d", s.Ready, job.GetServing().GetReplicas()), l.FormatServiceGPUs()
			progress, where = jobview.FormatRequestRate(v.GetService()), l.FormatServiceStatus(s)
		case jobview.IsReplica(job):
			running, all := jobview.CountJobTasks(v)
			tasks, progress = fmt.Sprintf("%d/%d", running, all), jobview.FormatReplicaStatus(job)
		case job.GetSpec().GetArray() != nil:
			progress, where = jobview.FormatArrayProgress(job), l.FormatArrayStates()
		case job.GetSpec().GetCron() != nil:
			progress, where = humanize.Plural(int(job.Copies), "run"), formatCronStatus(a, v)
		default:
			running, all := jobview.CountJobTasks(v)
			tasks = fmt.Sprintf("%d/%d", running, all)
			progress = jobview.FormatProgressCell(a, v, progress)
			where += formatExpectedTime(a, v)
			if problem := v.Problem; problem != nil && job.EndReason.GetKind() != pb.EndKind_END_KIND_DIVERGED {
				where += "; " + problem.Text
			}
		}
		t.AddRow(clibase.PlainCell(id), clibase.TableCell{Text: state, Color: clibase.StateColor(state)}, clibase.PlainCell(jobQueueName(job)), clibase.PlainCell(tasks), clibase.PlainCell(gpus),
			clibase.PlainCell(progress), clibase.PlainCell(clibase.FormatDuration(a.SinceUnixMilli(job.GetSubmittedMs()))),
			clibase.PlainCell(where))
	}
	return t
}

func jobQueueName(job *pb.Job) string {
	return cmp.Or(job.GetSpec().GetQueue(), clibase.DefaultQueueName)
}

// formatCronStatus formats a cron job's schedule and the time of the next run.
func formatCronStatus(a *clibase.App, v *pb.JobView) string {
	job := v.GetJob()
	if client.Finished(job.GetState()) {
		return jobview.FormatJobOutcome(job)
	}
	text := job.GetSpec().GetCron().GetSchedule()
	if zone := job.GetSpec().GetCron().GetTimeZone(); zone != "" {
		text += " " + zone
	}
	if v.ExpectedStartMs > 0 {
		text = "next run " + a.FormatFutureTime(v.ExpectedStartMs) + ", schedule " + text
	}
	if n := job.GetCopiesUnfinished(); n > 0 {
		text += fmt.Sprintf("; %d unfinished", n)
	}
	return text
}

// formatExpectedTime returns a suffix with the expected start of a pending job or the time left for
// a running job. It returns "" if there is no estimate.
func formatExpectedTime(a *clibase.App, v *pb.JobView) string {
	switch {
	case v.GetJob().GetState() == pb.JobState_JOB_STATE_PENDING && v.ExpectedStartMs > a.Now().UnixMilli():
		return "; expected to start at " + a.FormatLocalTime(v.ExpectedStartMs)
	case v.GetJob().GetState() == pb.JobState_JOB_STATE_RUNNING && v.ExpectedEndMs > a.Now().Add(minShownTimeLeft).UnixMilli():
		return ", about " + clibase.FormatDuration(time.Duration(v.ExpectedEndMs-a.Now().UnixMilli())*time.Millisecond) + " left"
	}
	return ""
}
