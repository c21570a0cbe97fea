package execcmd

import (
	"context"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/cmd/llmos/taskattach"
	pb "llmos/proto/llmos/v1"
)

// ForwardCommand returns the command llmos forward.
func ForwardCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	address := "127.0.0.1"
	cmd := &cobra.Command{
		Use: "forward JOB[.RANK] [LOCAL_PORT:]PORT...", Short: "Forward local ports to a running task",
		Long: `Forward local ports to ports of a running task, for example to reach TensorBoard or Jupyter. Without
RANK, llmos uses rank 0. Without LOCAL_PORT, the local port equals the task's port. Set LOCAL_PORT
to 0 to use any free local port.

The command keeps listening while the job restarts or the cluster is unreachable. The command runs
until you press Ctrl-C or the job ends. When the job ends, the command exits with the job's exit
code.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) < 2 {
				return clibase.InvalidInputf("%s takes a job and at least one port", cmd.CommandPath()).Hint("for example: llmos forward notebook-1 8888")
			}
			return nil
		},
		Example: "  llmos forward notebook-1 8888\n  llmos forward train-1.2 16006:6006",
		RunE: func(cmd *cobra.Command, args []string) error {
			return ForwardPorts(cmd.Context(), a, &c, address, args)
		},
	}
	c.AddFlags(cmd)
	cmd.Flags().StringVar(&address, "address", address, "local IP `ADDRESS` to listen on")
	return cmd
}

// portMapping maps a local port to a port of a task.
type portMapping struct {
	job           string
	rank          int32
	local, remote int
}

// ForwardPorts forwards local ports to a task. args are the arguments of llmos forward.
func ForwardPorts(ctx context.Context, a *clibase.App, c *clibase.ConnectionFlags, address string, args []string) error {
	ports, err := parsePortMappings(args)
	if err != nil {
		return err
	}
	s, err := a.OpenSession(ctx, c)
	if err != nil {
		return err
	}
	defer s.SaveAndClose()
	id, err := clibase.ResolveJobID(ctx, s, c, ports[0].job)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer stop()
	for _, p := range ports {
		l, err := net.Listen("tcp", net.JoinHostPort(address, strconv.Itoa(p.local)))
		if err != nil {
			return clibase.InvalidInputf("cannot listen on local port %d: %w", p.local, err).Hint("to use any free local port, run: llmos forward %s 0:%d", id, p.remote)
		}
		a.Eprintf("forwarding http://%s to port %d of rank %d of %s\n", l.Addr(), p.remote, p.rank, id)
		t := &taskattach.Tunnel{Listener: l, Start: &pb.ForwardStart{JobId: id, Rank: p.rank, Port: int32(p.remote)},
			OpenStream: func(ctx context.Context) (pb.ClusterService_ForwardClient, error) { return s.Forward(ctx) },
			OnError:    func(err error) { _ = a.ReportError(context.Background(), err) }, OnStatus: func(text string) { a.Eprintf("llmos: %s\n", text) }}
		all.Go(func() { t.Serve(ctx) })
	}
	var job *pb.Job
	err = s.WatchJob(ctx, id, func(v *pb.JobView) error { job = v.GetJob(); return nil })
	if ctx.Err() != nil {
		return nil
	}
	if err != nil {
		return s.DiagnoseError(err)
	}
	a.Eprintf("%s has finished: %s\n", id, jobview.FormatJobOutcome(job)+jobview.FormatFilesNotice(job))
	return clibase.ExitStatus(jobview.JobExitCode(job))
}

func parsePortMappings(args []string) ([]*portMapping, error) {
	job, rank, err := parseJobAndRank(args[0])
	if err != nil {
		return nil, err
	}
	var ports []*portMapping
	for _, text := range args[1:] {
		local, remote, both := strings.Cut(text, ":")
		if !both {
			remote = local
		}
		from, err1 := strconv.ParseUint(local, 10, 16)
		to, err2 := strconv.ParseUint(remote, 10, 16)
		if err1 != nil || err2 != nil || to == 0 {
			return nil, clibase.InvalidInputf("invalid port %q", text).Hint("use PORT or LOCAL_PORT:PORT, such as 8888 or 18888:8888")
		}
		ports = append(ports, &portMapping{job: job, rank: rank, local: int(from), remote: int(to)})
	}
	return ports, nil
}
