package datacmd

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
	"llmos/server/jobspec"
)

// This file implements `llmos volume save`.

// maxSavePollDelay is short, because a program can be waiting for the save.
const maxSavePollDelay = 250 * time.Millisecond

func volumeSaveCommand(a *clibase.App) *cobra.Command {
	var f volumeFlags
	cmd := &cobra.Command{
		Use: "save NAME", Short: "Store a version of a volume now", Args: clibase.RequireArgCount(1, 1, "one volume"),
		Long: `Store the files that a volume has now, and wait until they are on two nodes. The task that uses the volume
keeps running. The command fails if no second node takes the copy.

A task can save its own volumes with: "$LLMOS_PROGRAM" volume save NAME`,
		Example: "  llmos volume save mlflow\n  llmos volume save mlflow --every 1m",
	}
	f.addFlags(cmd, volumeQueueUsage)
	every := cmd.Flags().String("every", "", "from now on, store changes within `DURATION` while a task uses it (initially 5m)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req := &pb.SaveVolumeRequest{Name: args[0]}
		if cmd.Flags().Changed("every") {
			var err error
			if req.IntervalMs, err = jobspec.ParseDuration(*every); err != nil {
				return err
			}
			if req.IntervalMs < time.Second.Milliseconds() {
				return clibase.InvalidInputf("invalid --every %s: must be at least 1s", *every).Hint("use a time such as 5m")
			}
		}
		s, err := a.OpenSession(cmd.Context(), &f.conn)
		if err != nil {
			return err
		}
		defer s.SaveAndClose()
		req.Queue = f.selectedQueue(s)
		resp, err := saveVolume(cmd.Context(), a, s, f.conn.Timeout, req)
		if err != nil {
			return s.DiagnoseError(err)
		}
		return a.PrintResult(&f.output, resp, func() {
			if resp.Version == 0 {
				a.Printf("volume %s has no files yet\n", req.Name)
				return
			}
			a.Printf("volume %s is stored as version %d\n", req.Name, resp.Version)
		})
	}
	return cmd
}

// saveVolume makes the request, and returns once the version has its copies.
func saveVolume(ctx context.Context, a *clibase.App, s *clibase.Session, timeout time.Duration,
	req *pb.SaveVolumeRequest) (*pb.SaveVolumeResponse, error) {
	start := time.Now()
	delay := backoff.New(minVolumePollDelay, maxSavePollDelay)
	for announced := ""; ; {
		callCtx, cancel := context.WithTimeout(ctx, timeout)
		resp, err := s.SaveVolume(callCtx, req)
		cancel()
		if err != nil || resp.Done {
			return resp, err
		}
		req.Request = resp.Request
		if resp.Reason != announced && time.Since(start) >= volumeNoticeDelay {
			announced = resp.Reason
			a.Eprintf("waiting: %s\n", clibase.SanitizeLine(resp.Reason))
		}
		if err := ctxtime.Sleep(ctx, delay.Next()); err != nil {
			return nil, err
		}
	}
}
