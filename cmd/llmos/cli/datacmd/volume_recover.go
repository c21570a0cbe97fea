package datacmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file implements `llmos volume recover`.

type volumeRecoverFlags struct {
	volumeFlags
	version  uint64
	yes, all bool
}

func volumeRecoverCommand(a *clibase.App) *cobra.Command {
	var f volumeRecoverFlags
	cmd := &cobra.Command{
		Use: "recover [NAME]", Short: "Continue with a stored version of a volume",
		Long: `Make a volume usable again without the node that has its newest files. The command shows the age of the
version that the next task gets, and asks for confirmation. If the node returns, llmos stores its files as
a separate version, which you can download or select with --version.

With --version, the command also returns an idle volume to a version of its history. The newest files
stay stored as a separate version.

After a restore of the cluster, no task gets a volume until you run this command. Wait until all nodes
have reconnected first, because they report the files that the backup lacks.`,
		Example: "  llmos volume recover mlflow\n  llmos volume recover mlflow --version 7\n  llmos volume recover --all",
		Args: func(cmd *cobra.Command, args []string) error {
			if f.all && f.version != 0 {
				return clibase.InvalidInputf("--version cannot be used with --all").Hint("name one volume instead of --all")
			}
			if f.all {
				return clibase.RequireArgCount(0, 0, "no volume with --all")(cmd, args)
			}
			return clibase.RequireArgCount(1, 1, "one volume, or --all")(cmd, args)
		},
	}
	f.addFlags(cmd, volumeQueueUsage)
	cmd.Flags().Uint64Var(&f.version, "version", 0, "continue with the stored version `N` (default: the newest reachable version)")
	cmd.Flags().BoolVar(&f.all, "all", false,
		"after a restore, recover all volumes that you manage and whose newest known files are reachable")
	cmd.Flags().BoolVarP(&f.yes, "yes", "y", false, "do not ask for confirmation")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.WithUntimedSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
			if f.all {
				return recoverRestoredVolumes(ctx, a, s, &f)
			}
			return recoverVolume(ctx, a, s, &f, args[0])
		})
	}
	return cmd
}

func (f *volumeRecoverFlags) call(ctx context.Context, s *clibase.Session,
	req *pb.RecoverVolumeRequest) (*pb.RecoverVolumeResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
	defer cancel()
	return s.RecoverVolume(ctx, req)
}

func (f *volumeRecoverFlags) apply(ctx context.Context, s *clibase.Session,
	planned *pb.RecoverVolumeResponse) (*pb.RecoverVolumeResponse, error) {
	return f.call(ctx, s, &pb.RecoverVolumeRequest{Name: planned.Volume.Volume.Definition.Id, Confirm: planned.Plan})
}

func recoverVolume(ctx context.Context, a *clibase.App, s *clibase.Session, f *volumeRecoverFlags, name string) error {
	planned, err := f.call(ctx, s, &pb.RecoverVolumeRequest{Name: name, Queue: f.selectedQueue(s), Version: f.version})
	if err != nil {
		return err
	}
	if err := confirmRecovery(a, f, describeRecovery(a, planned, "will continue")); err != nil {
		return err
	}
	resp, err := f.apply(ctx, s, planned)
	if err != nil {
		return err
	}
	return a.PrintResult(&f.output, resp, func() { a.Printf("%s\n", describeRecovery(a, resp, "continues")) })
}

func confirmRecovery(a *clibase.App, f *volumeRecoverFlags, cost string) error {
	switch {
	case f.yes:
		return nil
	case !clibase.CanPrompt(a.In, a.ErrTTY):
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s", cost).Hint("no changes were made; to accept that, add --yes")
	case !clibase.PromptToContinue(a.In, a.MessageErrOut(), cost):
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "the recovery was cancelled")
	}
	return nil
}

func describeRecovery(a *clibase.App, r *pb.RecoverVolumeResponse, verb string) string {
	v, plan := r.Volume.Volume, r.Plan
	text := fmt.Sprintf("volume %s %s with ", v.Definition.Name, verb)
	switch {
	case v.Writer != nil && !plan.DiscardsChanges:
		return text +
			fmt.Sprintf("the files of job %s on node %s", clibase.SanitizeLine(v.Writer.JobId), clibase.SanitizeLine(r.Volume.NodeName))
	case plan.Version == 0:
		text += "an empty directory, because no stored version is available"
	default:
		stored := time.UnixMilli(plan.StoredMs).UTC().Format("2006-01-02 15:04 UTC")
		text += fmt.Sprintf("version %d, which was stored %s (%s)", plan.Version, formatStoredTime(a, plan.StoredMs), stored)
	}
	if plan.DiscardsChanges {
		text += "; all other changes are set aside"
	}
	return text
}

// recoverRestoredVolumes confirms the volumes that lose nothing that the cluster knows of.
func recoverRestoredVolumes(ctx context.Context, a *clibase.App, s *clibase.Session, f *volumeRecoverFlags) error {
	listCtx, cancel := context.WithTimeout(ctx, f.conn.Timeout)
	defer cancel()
	list, err := ListAllVolumes(listCtx, s, f.queue)
	if err != nil {
		return err
	}
	var plans []*pb.RecoverVolumeResponse
	skipped := 0
	for _, view := range list.Volumes {
		if view.Status != pb.VolumeStatus_VOLUME_STATUS_UNCONFIRMED {
			continue
		}
		d := view.Volume.Definition
		planned, err := f.call(ctx, s, &pb.RecoverVolumeRequest{Name: d.Id})
		if err == nil && planned.Plan.DiscardsChanges {
			err = errors.New("its newest files are unreachable")
		}
		if err != nil {
			skipped++
			a.Eprintf("skipping volume %s (%s): %s\n", d.Name, d.Id, clibase.SanitizeLine(fault.From(err).Fault.Message))
			continue
		}
		plans = append(plans, planned)
		a.Eprintf("%s\n", describeRecovery(a, planned, "will continue"))
	}
	if len(plans) > 0 {
		if err := confirmRecovery(a, f, "nodes that have not reconnected can have newer files"); err != nil {
			return err
		}
	}
	recovered := &pb.ListVolumesResponse{}
	for _, planned := range plans {
		if _, err := f.apply(ctx, s, planned); err != nil {
			return err
		}
		recovered.Volumes = append(recovered.Volumes, planned.Volume)
	}
	err = a.PrintResult(&f.output, recovered, func() { a.Printf("recovered %s\n", humanize.Plural(len(plans), "volume")) })
	if err == nil && skipped > 0 {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "skipped %s", humanize.Plural(skipped, "volume")).
			Hint("reconnect the nodes, or decide for each volume: llmos volume recover ID")
	}
	return err
}
