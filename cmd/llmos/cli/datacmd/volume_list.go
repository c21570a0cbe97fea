package datacmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file implements `llmos volume ls`.

const volumePageSize = 1000

func volumeListCommand(a *clibase.App) *cobra.Command {
	var f volumeFlags
	cmd := &cobra.Command{
		Use: "ls [NAME]", Short: "List volumes, or show the versions of one volume",
		Args: clibase.RequireArgCount(0, 1, "at most one volume"),
		Long: `List the volumes that you can see. With a name or an ID, show the volume's status and its stored versions.

USED is the size of the last stored version. STORED is the age of the newest clean version that has its
copies. A volume that has not changed gets no new version.`,
		Example: "  llmos volume ls\n  llmos volume ls mlflow",
	}
	f.addFlags(cmd, "list only the volumes of `QUEUE` and its child queues, or look up NAME in that queue")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		return a.WithSession(cmd, &f.conn, func(ctx context.Context, s *clibase.Session) error {
			if len(args) == 0 {
				list, err := ListAllVolumes(ctx, s, f.queue)
				if err != nil {
					return err
				}
				return a.PrintResult(&f.output, list, func() { showVolumes(a, list.Volumes) })
			}
			view, index, err := GetVolume(ctx, s, f.conn.Timeout, args[0], f.selectedQueue(s))
			if err != nil {
				return err
			}
			list := &pb.ListVolumesResponse{Volumes: []*pb.VolumeView{view}, Index: index}
			return a.PrintResult(&f.output, list, func() { showVolume(a, view) })
		})
	}
	return cmd
}

// ListAllVolumes returns the volumes of a queue and its descendants, sorted by queue and name.
func ListAllVolumes(ctx context.Context, s *clibase.Session, queue string) (*pb.ListVolumesResponse, error) {
	all := &pb.ListVolumesResponse{}
	for req := (&pb.ListVolumesRequest{Queue: queue, Limit: volumePageSize}); ; {
		page, err := s.ListVolumes(ctx, req)
		if err != nil {
			return nil, err
		}
		all.Volumes = append(all.Volumes, page.Volumes...)
		all.Index = page.Index
		if !page.More {
			break
		}
		req.After = page.Volumes[len(page.Volumes)-1].Volume.Definition.Id
	}
	slices.SortStableFunc(all.Volumes, func(x, y *pb.VolumeView) int {
		a, b := x.Volume.Definition, y.Volume.Definition
		return cmp.Or(strings.Compare(a.Queue, b.Queue), strings.Compare(a.Name, b.Name))
	})
	return all, nil
}

func showVolumes(a *clibase.App, all []*pb.VolumeView) {
	if len(all) == 0 {
		a.Printf("no volumes; to create one, run: llmos volume create NAME\n")
		return
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(w, "NAME\tQUEUE\tOWNER\tACCESS\tUSED\tLIMIT\tSTORED\tSTATUS\tID")
	for _, view := range all {
		v, d := view.Volume, view.Volume.Definition
		_, _ = fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\n", d.Name, clibase.SanitizeLine(d.Queue),
			clibase.SanitizeLine(view.OwnerName),
			volumeAccess(d),
			humanize.Bytes(v.UsedBytes), humanize.LimitBytes(d.LimitBytes), formatStoredTime(a, view.ProtectedMs), formatVolumeStatus(view),
			d.Id)
	}
	_ = w.Flush()
	a.PrintData("%s", text.String())
}

func volumeAccess(d *pb.VolumeDefinition) string {
	if d.Personal {
		return "personal"
	}
	return "queue"
}

func formatVolumeStatus(view *pb.VolumeView) string {
	if view.Status != pb.VolumeStatus_VOLUME_STATUS_IN_USE {
		return strings.ToLower(strings.TrimPrefix(view.Status.String(), "VOLUME_STATUS_"))
	}
	v := view.Volume
	text := "in use by " + clibase.SanitizeLine(v.Writer.GetJobId())
	if v.SaveError != "" {
		text += ", cannot be saved"
	}
	if v.UsedBytes > v.Definition.LimitBytes {
		text += ", full"
	}
	return text
}

func formatStoredTime(a *clibase.App, ms int64) string {
	if ms == 0 {
		return "never"
	}
	return clibase.FormatDuration(max(a.Now().Sub(time.UnixMilli(ms)), 0)) + " ago"
}

func showVolume(a *clibase.App, view *pb.VolumeView) {
	showVolumes(a, []*pb.VolumeView{view})
	if view.Reason != "" {
		a.Printf("\n%s\n%s\n", clibase.SanitizeLine(view.Reason), clibase.SanitizeLine(view.Remedy))
	}
	if len(view.Versions) == 0 {
		return
	}
	var text strings.Builder
	w := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	_, _ = fmt.Fprintln(w, "\nVERSION\tSIZE\tCOPIES\tSTORED\tROLE")
	for _, version := range view.Versions {
		size := cmp.Or(version.Volume.GetUsedBytes(), version.SizeBytes)
		_, _ = fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%s\n", version.Version, humanize.Bytes(size), len(version.NodeIds),
			formatStoredTime(a, version.CreatedMs), describeVersionRole(a, view, version))
	}
	_ = w.Flush()
	a.PrintData("%s", text.String())
}

// describeVersionRole returns why llmos keeps a version.
func describeVersionRole(a *clibase.App, view *pb.VolumeView, version *pb.ArtifactVersion) (role string) {
	s := version.Volume
	switch {
	case version.Version == view.Volume.Version:
		role = "current"
	case version.Version == view.Volume.PreviousVersion:
		role = "kept until a newer clean version has its copies"
	case s == nil || s.SetAside:
		role = "set aside by a recovery"
	case s.ExpiresMs > 0:
		role = "history, expires in " + clibase.FormatDuration(max(time.UnixMilli(s.ExpiresMs).Sub(a.Now()), 0))
	default:
		role = "history"
	}
	if s != nil && !s.HadCopies && s.ExpiresMs == 0 {
		role += "; waiting for a second copy"
	}
	if s.GetUnclean() {
		role += "; unclean, because the host crashed"
	}
	if s.GetCrashedMs() > 0 {
		role += "; last clean version before a crash"
	}
	switch store := version.Store; {
	case store.GetStoredMs() > 0:
		role += "; in the store"
	case store.GetError() != "":
		role += "; the upload to the store failed: " + clibase.SanitizeLine(store.Error)
	}
	return role
}
