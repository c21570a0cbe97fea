package inspectcmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
)

// defaultTopInterval is the default refresh interval of `llmos top`.
const defaultTopInterval = 2 * time.Second

// topFlags holds the flags of `llmos top`.
type topFlags struct {
	conn     clibase.ConnectionFlags
	once     bool
	interval time.Duration
}

// TopCommand returns the command llmos top.
func TopCommand(a *clibase.App) *cobra.Command {
	o := &topFlags{}
	cmd := &cobra.Command{
		Use: "top", Short: "Show live resource usage of jobs and nodes", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Show a live dashboard of the CPU, memory and GPU usage of nodes and jobs. The dashboard also shows
each job's progress and any stalled ranks.

Keys:
  Up, Down  Select a job.
  Enter     Show the ranks of the selected job.
  s         Change the sort order.
  q         Quit.

With --once, or if the output is not a terminal, the command prints one snapshot and exits.`,
		Example: "  llmos top\n  llmos top --once",
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := a.OpenSession(cmd.Context(), &o.conn)
			if err != nil {
				return err
			}
			defer s.SaveAndClose()
			return runTop(cmd.Context(), a, s, o)
		},
	}
	o.conn.AddFlags(cmd)
	cmd.Flags().BoolVar(&o.once, "once", false, "print one snapshot and exit")
	cmd.Flags().DurationVar(&o.interval, "every", defaultTopInterval, "refresh the display every `DURATION`")
	return cmd
}

func runTop(ctx context.Context, a *clibase.App, s *clibase.Session, o *topFlags) error {
	if o.interval < 100*time.Millisecond {
		return clibase.InvalidInputf("invalid --every %s: must be at least 100ms", o.interval).Hint("use a longer interval, or omit --every for the default of %s", defaultTopInterval)
	}
	fetchSnapshot := func() TopSnapshot { return fetchTopSnapshot(ctx, s, o.conn.Timeout) }
	first := fetchSnapshot()
	if first.err != nil {
		return s.DiagnoseError(first.err)
	}
	b := NewTopDashboard(a)
	b.ApplySnapshot(first)
	if o.once || !a.OutTTY {
		width := 0
		if a.OutTTY {
			width = a.TerminalWidth()
		}
		a.PrintData("%s", b.Render(width, 0))
		return nil
	}
	return runInteractiveTop(ctx, a, b, fetchSnapshot, o.interval)
}

// TopSnapshot is the result of one poll of the cluster.
type TopSnapshot struct {
	Nodes []*pb.NodeView
	Jobs  []*pb.JobView
	err   error
}

func fetchTopSnapshot(ctx context.Context, s *clibase.Session, timeout time.Duration) TopSnapshot {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{})
	if err != nil {
		return TopSnapshot{err: err}
	}
	jobs, err := fetchTopJobs(ctx, s)
	return TopSnapshot{Nodes: nodes.GetNodes(), Jobs: jobs, err: err}
}

// fetchTopJobs returns all unfinished jobs. Pending reasons are expensive for the server, so only
// the jobs of the first page have them.
func fetchTopJobs(ctx context.Context, s *clibase.Session) ([]*pb.JobView, error) {
	first, err := s.ListJobs(ctx, &pb.ListJobsRequest{})
	if err != nil || !first.More {
		return first.GetJobs(), err
	}
	all, err := client.AllJobs(ctx, s.ListJobs, &pb.ListJobsRequest{StoredOnly: true, Brief: true})
	if err != nil {
		return nil, err
	}
	started, err := listStartedJobs(ctx, s.ListJobs, &pb.ListJobsRequest{})
	if err != nil {
		return nil, err
	}
	l := &psList{jobs: map[string]*pb.JobView{}}
	l.add(all)
	l.add(first.Jobs)
	l.add(started)
	return l.sorted(), nil
}
