package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

func checkpointsCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	var store storeFlags
	cmd := &cobra.Command{
		Use: "checkpoints JOB", Short: "List a job's checkpoints", Args: requireArgCount(1, 1, "the name or ID of one job"),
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
	c.addFlags(cmd)
	f.addFlag(cmd)
	store.addFlags(cmd)
	cmd.AddCommand(checkpointsPullCommand(a))
	return cmd
}

func listCheckpoints(a *app, cmd *cobra.Command, c *connectionFlags, f *outputFormat, job string) error {
	return a.withSession(cmd, c, func(ctx context.Context, s *session) error {
		list, err := s.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: job})
		if err != nil {
			return err
		}
		return a.printResult(f, list, func() {
			view, _ := s.GetJob(ctx, &pb.GetJobRequest{JobId: list.JobId}) // only for attempt numbers
			showCheckpoints(a, view.GetJob(), list)
			showStoreStatus(a, list)
			showCheckpointProtection(a, list.Protection)
		})
	})
}

func showCheckpointProtection(a *app, p *pb.CheckpointProtection) {
	if p != nil {
		a.printf("%s\n", sanitizeLine(p.Summary))
	}
}

func showStoreStatus(a *app, list *pb.ListCheckpointsResponse) {
	switch newest := list.StoreStatus.GetNewest(); {
	case newest != nil && list.StoredStepOutdated:
		a.printf("store %s has only an earlier save of step %d; the later changes are not uploaded yet\n", sanitizeLine(newest.Location), newest.Number)
	case newest != nil:
		a.printf("store %s has step %d of job %s, saved %s ago\n", sanitizeLine(newest.Location), newest.Number, sanitizeLine(newest.JobId), formatDuration(a.sinceUnixMilli(newest.TimeMs)))
	case list.Store != "":
		a.printf("store %s has no checkpoint of this job yet\n", sanitizeLine(list.Store))
	}
	if failure := list.StoreStatus.GetError(); failure != "" && list.Store != "" {
		a.eprintf("%s; llmos keeps the copies on the nodes and retries\n", sanitizeLine(failure))
	}
}

func showCheckpoints(a *app, job *pb.Job, list *pb.ListCheckpointsResponse) {
	defer func() {
		for _, e := range list.Refused {
			a.eprintf("%s ago: %s\n", formatDuration(a.sinceUnixMilli(e.TimeMs)), sanitizeLine(e.Message))
		}
		for _, warning := range list.Warnings {
			a.eprintf("warning: %s\n", sanitizeLine(warning))
		}
	}()
	if len(list.Checkpoints) == 0 && (len(list.Refused) > 0 || list.StoreStatus.GetNewest() != nil) {
		return
	}
	if len(list.Checkpoints) == 0 {
		a.eprintf("job %s has no checkpoints yet; to enable checkpoints, the job file needs a line such as: checkpoint: {path: out}\n", list.JobId)
		return
	}
	a.printTable(checkpointTable(a, job, list))
}

func checkpointTable(a *app, job *pb.Job, list *pb.ListCheckpointsResponse) *table {
	t := &table{header: []string{"STEP", "ATTEMPT", "SAVED", "SIZE", "RANKS", "STATE", "NODES"}, rightAligned: map[int]bool{0: true, 1: true, 3: true, 4: true}}
	for _, v := range list.Checkpoints {
		attempt := strconv.FormatUint(compat.AttemptNumber(job, v.Epoch), 10)
		if v.Epoch == 0 {
			attempt = "-"
		}
		state, color := enumDisplayName(v.State.String(), "CHECKPOINT_STATE_"), colorGreen
		if v.State != pb.CheckpointState_CHECKPOINT_STATE_GOOD {
			color = colorYellow
		}
		if v.State == pb.CheckpointState_CHECKPOINT_STATE_BROKEN {
			color = colorRed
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
		t.addRow(plainCell(strconv.FormatInt(v.Step, 10)), plainCell(attempt), plainCell(formatDuration(a.sinceUnixMilli(v.SavedMs))+" ago"), plainCell(humanize.CompactBytes(v.SizeBytes)),
			plainCell(fmt.Sprintf("%d/%d", v.RanksSaved, v.RanksNeeded)), tableCell{text: state, color: color}, plainCell(where))
	}
	return t
}
