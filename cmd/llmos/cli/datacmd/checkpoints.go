package datacmd

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// CheckpointsCommand returns the command llmos checkpoints.
func CheckpointsCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	var store storeFlags
	cmd := &cobra.Command{
		Use: "checkpoints JOB", Short: "List a job's checkpoints", Args: clibase.RequireArgCount(1, 1, "the name or ID of one job"),
		Long: `List a job's checkpoints, newest first. Each row shows the training step, the number of ranks that
saved the step, and the nodes that store the checkpoint on disk or in memory. Rejected checkpoints
are listed with the reason. The line after the list names the newest step that would survive the
loss of a node.

A restarted job resumes from its newest valid checkpoint. To start a different job from a
checkpoint, run "llmos run --resume JOB@STEP".

To enable checkpoints, add this line to the job file:
  checkpoint: {path: out, keep: 3}

llmos records that directory after each save, and restores it for the next attempt. A program can
mark a save as complete in one of these ways, so that llmos records it immediately:
  - Write the checkpoint under a temporary name, and then rename it to its final name.
  - Create a file named .done in the checkpoint's directory.
  - Print the line "@llmos checkpoint step=N path=PATH".`,
		Example: "  llmos checkpoints train\n  llmos checkpoints --store s3://runs/llmos train\n  llmos run --resume train-1@1200 train.yaml",
		RunE: func(cmd *cobra.Command, args []string) error {
			if store.location != "" {
				return listStoredCheckpoints(cmd.Context(), a, &store, &f, args[0])
			}
			return listCheckpoints(a, cmd, &c, &f, args[0])
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	store.addFlags(cmd)
	pull := pullSpelling(a, checkpointSource, "a checkpoint", "JOB[@STEP]", "store-queue", "llmos checkpoints pull train@1200 /models")
	cmd.AddCommand(pull)
	return cmd
}

func listCheckpoints(a *clibase.App, cmd *cobra.Command, c *clibase.ConnectionFlags, f *clibase.OutputFormat, job string) error {
	return a.WithSession(cmd, c, func(ctx context.Context, s *clibase.Session) error {
		list, err := s.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: job})
		if err != nil {
			return err
		}
		return a.PrintResult(f, list, func() {
			view, _ := s.GetJob(ctx, &pb.GetJobRequest{JobId: list.JobId}) // only for attempt numbers
			ShowCheckpoints(a, view.GetJob(), list)
			ShowStoreStatus(a, list)
			ShowCheckpointProtection(a, list.Protection)
		})
	})
}

// ShowCheckpointProtection prints which checkpoint would survive a failure. p may be nil.
func ShowCheckpointProtection(a *clibase.App, p *pb.CheckpointProtection) {
	if p != nil {
		a.Printf("%s\n", clibase.SanitizeLine(p.Summary))
	}
}

// ShowStoreStatus prints the state of a job's checkpoints in its store.
func ShowStoreStatus(a *clibase.App, list *pb.ListCheckpointsResponse) {
	switch newest := list.StoreStatus.GetNewest(); {
	case newest != nil && list.StoredStepOutdated:
		a.Printf("store %s has only an earlier save of step %d; the later changes are not uploaded yet\n", clibase.SanitizeLine(newest.Location), newest.Number)
	case newest != nil:
		a.Printf("store %s has step %d of job %s, saved %s ago\n", clibase.SanitizeLine(newest.Location), newest.Number, clibase.SanitizeLine(newest.JobId), clibase.FormatDuration(a.SinceUnixMilli(newest.TimeMs)))
	case list.Store != "":
		a.Printf("store %s has no checkpoint of this job yet\n", clibase.SanitizeLine(list.Store))
	}
	if failure := list.StoreStatus.GetError(); failure != "" && list.Store != "" {
		a.Eprintf("%s; llmos keeps the copies on the nodes and retries\n", clibase.SanitizeLine(failure))
	}
}

// ShowCheckpoints prints the output of llmos checkpoints.
func ShowCheckpoints(a *clibase.App, job *pb.Job, list *pb.ListCheckpointsResponse) {
	defer func() {
		for _, e := range list.Refused {
			a.Eprintf("%s ago: %s\n", clibase.FormatDuration(a.SinceUnixMilli(e.TimeMs)), clibase.SanitizeLine(e.Message))
		}
		for _, warning := range list.Warnings {
			a.Eprintf("warning: %s\n", clibase.SanitizeLine(warning))
		}
	}()
	if len(list.Checkpoints) == 0 && (len(list.Refused) > 0 || list.StoreStatus.GetNewest() != nil) {
		return
	}
	if path := job.GetSpec().GetCheckpoint().GetPath(); len(list.Checkpoints) == 0 && path != "" {
		a.Eprintf("job %s has saved no checkpoints in %s\n", list.JobId, clibase.SanitizeLine(path))
		return
	}
	if len(list.Checkpoints) == 0 {
		a.Eprintf("job %s has no checkpoints yet; to enable checkpoints, the job file needs a line such as: checkpoint: {path: out}\n", list.JobId)
		return
	}
	a.PrintTable(checkpointTable(a, job, list))
}

func checkpointTable(a *clibase.App, job *pb.Job, list *pb.ListCheckpointsResponse) *clibase.Table {
	t := &clibase.Table{Header: []string{"STEP", "ATTEMPT", "SAVED", "SIZE", "RANKS", "STATE", "NODES"}, RightAligned: map[int]bool{0: true, 1: true, 3: true, 4: true}}
	for _, v := range list.Checkpoints {
		attempt := strconv.FormatUint(compat.AttemptNumber(job, v.Epoch), 10)
		if v.Epoch == 0 {
			attempt = "-"
		}
		state, color := clibase.EnumDisplayName(v.State.String(), "CHECKPOINT_STATE_"), clibase.ColorGreen
		if v.State != pb.CheckpointState_CHECKPOINT_STATE_GOOD {
			color = clibase.ColorYellow
		}
		if v.State == pb.CheckpointState_CHECKPOINT_STATE_BROKEN {
			color = clibase.ColorRed
		}
		where := strings.Join(v.NodeNames, ", ")
		if len(v.MemoryNames) == len(v.NodeNames) && where != "" {
			where += " (in memory)"
		} else if len(v.MemoryNames) > 0 {
			where += " (in memory on " + strings.Join(v.MemoryNames, ", ") + ")"
		}
		if v.Origin != "" {
			where += " (from " + v.Origin + ")"
		}
		if v.Reason != "" {
			where += ": " + v.Reason
		}
		t.AddRow(clibase.PlainCell(strconv.FormatInt(v.Step, 10)), clibase.PlainCell(attempt), clibase.PlainCell(clibase.FormatDuration(a.SinceUnixMilli(v.SavedMs))+" ago"), clibase.PlainCell(humanize.CompactBytes(v.SizeBytes)),
			clibase.PlainCell(fmt.Sprintf("%d/%d", v.RanksSaved, v.RanksNeeded)), clibase.TableCell{Text: state, Color: color},
			clibase.PlainCell(where))
	}
	return t
}
