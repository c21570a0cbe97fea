package runcmd

import (
	"context"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/humanize"
)

// This file implements `llmos signal`, which sends a signal to a running job, for example to
// trigger a checkpoint. The agents select the processes that receive the signal.

// SignalCommand returns the `llmos signal` command.
func SignalCommand(a *clibase.App) *cobra.Command {
	req, name := &pb.SignalJobRequest{}, ""
	cmd := &cobra.Command{Use: "signal JOB[.RANK] SIGNAL", Short: "Send a signal to a running job", Args: clibase.RequireArgCount(1, 2, "a job and a signal"),
		Long: `Send a Unix signal to a running job, for example to trigger a checkpoint. JOB signals all ranks, and
JOB.RANK signals one rank.

llmos sends the signal only to processes that have a handler for the signal, so the job keeps
running. The signal reaches the training process even if a shell script or a launcher such as
torchrun started the process. If no process handles the signal, llmos sends nothing unless you set
--force.`,
		Example: "  llmos signal train USR1\n  llmos signal train.0 --signal SIGUSR2"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.Flags().StringVarP(&name, "signal", "s", "", "send this `SIGNAL`, given as a name or number, such as USR1, SIGUSR1 or 10")
	cmd.Flags().BoolVar(&req.Force, "force", false, "send the signal even if no process handles it, which can terminate the job")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		job, err := parseSignalArgs(req, name, args)
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			req.JobId = job
			resp, err := s.SignalJob(ctx, req)
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { showSignalResult(a, resp, taskconventions.CanonicalSignalName(req.Signal)) })
		})
	}
	return cmd
}

// parseSignalArgs sets the signal and rank in req and returns the job. The signal comes from
// --signal (name) or from either of two arguments.
func parseSignalArgs(req *pb.SignalJobRequest, name string, args []string) (job string, err error) {
	job = args[0]
	if len(args) == 2 {
		if name != "" {
			return "", clibase.InvalidInputf("--signal cannot be used with a signal argument").Hint("specify the signal once, as in: llmos signal %s %s", job, name)
		}
		if name = args[1]; taskconventions.ParseSignal(name) == 0 && taskconventions.ParseSignal(job) != 0 {
			job, name = name, job
		}
	}
	if name == "" {
		return "", clibase.InvalidInputf("no signal was specified").Hint("for example: llmos signal %s USR1", job)
	}
	if taskconventions.ParseSignal(name) == 0 {
		return "", clibase.InvalidInputf("unknown signal %s", fault.Quoted(name)).Hint("use a signal name or number, such as USR1")
	}
	req.Signal = name
	target := job
	job, number, one := strings.Cut(target, ".")
	if one {
		n, err := strconv.ParseUint(number, 10, 31)
		if err != nil || job == "" {
			return "", clibase.InvalidInputf("invalid task %s", fault.Quoted(target)).
				Hint("use JOB.RANK, such as train-1.3; ranks start at 0")
		}
		rank := int32(n)
		req.Rank = &rank
	}
	return job, nil
}

// showSignalResult prints how many processes received the signal, and the reason for each rank that
// did not.
func showSignalResult(a *clibase.App, resp *pb.SignalJobResponse, name string) {
	processes, ranks := int32(0), 0
	for _, r := range resp.Ranks {
		processes += r.Processes
		if r.Processes > 0 {
			ranks++
		} else {
			a.Eprintf("rank %d did not receive the signal: %s\n", r.Rank, r.Problem)
		}
	}
	a.Printf("%s: sent %s to %d %s in %d of %s\n", resp.JobId, name, processes, humanize.PluralForm(int(processes), "process", "processes"),
		ranks, humanize.Plural(len(resp.Ranks), "running rank"))
}
