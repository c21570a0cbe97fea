package datacmd

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/client"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// This file implements the subcommands of `llmos volume` that create, resize and remove a volume.

const volumeExample = "  llmos volume create mlflow --size 20Gi\n" +
	"  llmos run --volume mlflow -- sh -c 'date >> $LLMOS_VOLUME_MLFLOW/log'"

// VolumeCommand returns the command llmos volume.
func VolumeCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{
		Use: "volume", Short: "Manage volumes, which are directories that outlive jobs",
		Args: clibase.RequireArgCount(0, 0, "a subcommand"),
		Long: `Manage volumes. A volume is a directory that one task at a time can change. llmos stores the changes on two
nodes within 5 minutes, and when the task ends. The next task gets the files on any node.

To mount a volume, use "llmos run --volume" or the "volumes" field of a job file.`,
		Example: volumeExample,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	pull := pullSpelling(a, volumeSource, "a volume", "NAME[@VERSION]", "queue", "llmos volume pull mlflow --version 3 old-mlflow")
	cmd.AddCommand(volumeCreateCommand(a), volumeListCommand(a), pull, volumeSaveCommand(a), volumeResizeCommand(a),
		volumeRecoverCommand(a), volumeRemoveCommand(a))
	return cmd
}

// volumeFlags holds the flags that all subcommands of `llmos volume` share.
type volumeFlags struct {
	conn   clibase.ConnectionFlags
	output clibase.OutputFormat
	queue  string
}

func (f *volumeFlags) addFlags(cmd *cobra.Command, queueUsage string) {
	f.conn.AddFlags(cmd)
	f.output.AddFlag(cmd)
	cmd.Flags().StringVar(&f.queue, "queue", "", queueUsage)
}

const volumeQueueUsage = "look up the name in `QUEUE` and its parent queues (default: your default queue)"

// selectedQueue returns the queue in which the user's jobs would run.
func (f *volumeFlags) selectedQueue(s *clibase.Session) string {
	return cmp.Or(f.queue, s.ContextQueue())
}

// ParseVolumeSize parses the size of a volume.
func ParseVolumeSize(text string) (int64, error) {
	size, err := jobspec.ParseBytes(text)
	if err == nil && size == 0 {
		err = clibase.InvalidInputf("the size limit of a volume cannot be 0").Hint("use a size such as 20Gi")
	}
	return size, err
}

func volumeCreateCommand(a *clibase.App) *cobra.Command {
	var f volumeFlags
	cmd := &cobra.Command{
		Use: "create NAME", Short: "Create an empty volume", Args: clibase.RequireArgCount(1, 1, "one name"),
		Long: `Create an empty volume. All jobs in the volume's queue and its child queues can mount the volume. With
--personal, only your own jobs can.`,
		Example: volumeExample,
	}
	f.addFlags(cmd, "create the volume in `QUEUE` (default: your default queue)")
	size := cmd.Flags().String("size", "100Gi", "limit the volume's files to `SIZE`; llmos reserves no space")
	personal := cmd.Flags().Bool("personal", false, "allow only your own jobs to mount the volume")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		limit, err := ParseVolumeSize(*size)
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
			view, err := s.CreateVolume(ctx, &pb.CreateVolumeRequest{Name: args[0], Queue: f.selectedQueue(s), Personal: *personal,
				LimitBytes: limit})
			if err != nil {
				return err
			}
			d := view.Volume.Definition
			return a.PrintResult(&f.output, view, func() {
				a.Printf("created volume %s in queue %s, with a limit of %s\n", d.Name, d.Queue, humanize.LimitBytes(d.LimitBytes))
			})
		})
	}
	return cmd
}

func volumeResizeCommand(a *clibase.App) *cobra.Command {
	var f volumeFlags
	cmd := &cobra.Command{
		Use: "resize NAME SIZE", Short: "Change the size limit of a volume", Args: clibase.RequireArgCount(2, 2, "a volume and a size"),
		Long:    "Change the size limit of a volume. A running task keeps the limit with which it started.",
		Example: "  llmos volume resize mlflow 50Gi",
	}
	f.addFlags(cmd, volumeQueueUsage)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		limit, err := ParseVolumeSize(args[1])
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
			view, err := s.ResizeVolume(ctx, &pb.ResizeVolumeRequest{Name: args[0], Queue: f.selectedQueue(s), LimitBytes: limit})
			if err != nil {
				return err
			}
			switch view.Status {
			case pb.VolumeStatus_VOLUME_STATUS_IN_USE:
				a.Eprintf("note: job %s keeps the old limit until it restarts\n", view.Volume.Writer.JobId)
			case pb.VolumeStatus_VOLUME_STATUS_FULL:
				a.Eprintf("warning: a job that adds files fails, because %s\n", clibase.SanitizeLine(view.Reason))
			}
			return a.PrintResult(&f.output, view, func() {
				a.Printf("volume %s now has a limit of %s\n", view.Volume.Definition.Name, humanize.LimitBytes(limit))
			})
		})
	}
	return cmd
}

func volumeRemoveCommand(a *clibase.App) *cobra.Command {
	var f volumeFlags
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete a volume and its files", Args: clibase.RequireArgCount(1, 1, "one volume"),
		Long: `Delete a volume and all its files. You cannot delete a volume while an unfinished job refers to it. On a
terminal, the command asks for confirmation.`,
		Example: "  llmos volume rm mlflow",
	}
	f.addFlags(cmd, volumeQueueUsage)
	version := cmd.Flags().Uint64("version", 0, "delete only the version `N`, which must not be the current one")
	yes := cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("version") && *version == 0 {
			return clibase.InvalidInputf("invalid --version 0").Hint("to list the versions, run: llmos volume ls %s", args[0])
		}
		return a.WithUntimedSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
			view, _, err := getStoredVolume(ctx, a, s, f.conn.Timeout, args[0], f.selectedQueue(s))
			if err != nil {
				return err
			}
			d := view.Volume.Definition
			what := "volume " + d.Name
			if *version != 0 {
				what = fmt.Sprintf("version %d of %s", *version, what)
			}
			cost := fmt.Sprintf("This deletes %s, which %s created", what, view.OwnerName)
			if !*yes && clibase.CanPrompt(a.In, a.ErrTTY) && !clibase.PromptToContinue(a.In, a.MessageErrOut(), cost) {
				return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s was not deleted", what)
			}
			ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
			defer cancel()
			resp, err := s.RemoveVolume(ctx, &pb.RemoveVolumeRequest{Name: d.Id, Version: *version})
			if err != nil {
				return err
			}
			return a.PrintResult(&f.output, resp, func() { a.Printf("deleted %s\n", what) })
		})
	}
	return cmd
}

const (
	minVolumePollDelay = 20 * time.Millisecond
	maxVolumePollDelay = time.Second
	// volumeNoticeDelay is how long the CLI waits for a node to store a volume before it says so.
	volumeNoticeDelay = time.Second
)

// getStoredVolume returns a volume. If the volume's task is being stopped or has just ended, it waits for
// the task's changes.
func getStoredVolume(ctx context.Context, a *clibase.App, s *clibase.Session, timeout time.Duration, name,
	queue string) (*pb.VolumeView, uint64, error) {
	start := time.Now()
	delay := backoff.New(minVolumePollDelay, maxVolumePollDelay)
	for isAnnounced := false; ; {
		view, index, err := GetVolume(ctx, s, timeout, name, queue)
		if err != nil {
			return nil, 0, err
		}
		reason := view.Reason
		if view.Status == pb.VolumeStatus_VOLUME_STATUS_IN_USE && isJobEnding(ctx, s, timeout, view.Volume.Writer.JobId) {
			reason += ", which is stopping the job"
		} else if view.Status != pb.VolumeStatus_VOLUME_STATUS_STORING {
			return view, index, nil
		}
		if !isAnnounced && time.Since(start) >= volumeNoticeDelay {
			isAnnounced = true
			a.Eprintf("waiting: %s\n", clibase.SanitizeLine(reason))
		}
		if err := ctxtime.Sleep(ctx, delay.Next()); err != nil {
			return nil, 0, err
		}
	}
}

// isJobEnding reports whether a job, or the service of which it is a replica, is stopping or has ended. It
// reports false for a job that the user cannot view.
func isJobEnding(ctx context.Context, s *clibase.Session, timeout time.Duration, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	isEnding := func(job *pb.Job) bool {
		return job.State == pb.JobState_JOB_STATE_STOPPING || client.Finished(job.State)
	}
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: id})
	if err != nil {
		return false
	}
	if isEnding(view.Job) || view.Job.Parent == "" {
		return isEnding(view.Job)
	}
	parent, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: view.Job.Parent})
	return err == nil && parent.Job.Spec.GetKind() == pb.JobKind_JOB_KIND_SERVICE && isEnding(parent.Job)
}

// GetVolume returns a volume, and the state index at which the server has read it.
func GetVolume(ctx context.Context, s *clibase.Session, timeout time.Duration, name, queue string) (*pb.VolumeView, uint64, error) {
	if name == "" {
		return nil, 0, clibase.InvalidInputf("the name of the volume is empty").Hint("to list the volumes, run: llmos volume ls")
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	list, err := s.ListVolumes(ctx, &pb.ListVolumesRequest{Name: name, Queue: queue})
	if err != nil {
		return nil, 0, err
	}
	return list.Volumes[0], list.Index, nil
}
