package clustercmd

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// reserveFlags holds the flags of `llmos reserve`.
type reserveFlags struct {
	conn        clibase.ConnectionFlags
	output      clibase.OutputFormat
	start       string
	duration    string
	nodeCount   int32
	gpus        int32
	nodeNames   []string
	where       string
	queue       string
	maintenance bool
	reason      string
	dryRun      bool
}

const reserveLong = `Reserve nodes or GPUs for a period of time.

A job can use the reserved capacity if you submit the job with --reservation NAME, or to the queue
that --queue names. Jobs outside the reservation start on the reserved capacity only if they are
certain to finish before the reservation begins. With --maintenance, no job can run on the reserved
capacity.

Times without a time zone use your local time zone.`

// ReserveCommand returns the command llmos reserve.
func ReserveCommand(a *clibase.App) *cobra.Command {
	o := &reserveFlags{}
	cmd := &cobra.Command{
		Use: "reserve NAME", Short: "Reserve nodes or GPUs for a period of time", Long: reserveLong, Args: clibase.RequireArgCount(1, 1, "the name of one reservation"),
		Example: "  llmos reserve friday --start 2026-11-27T08:00 --for 4h --nodes 4\n" +
			"  llmos reserve demo --for 2h --gpus 32 --where 'gpu_model = H100-80GB' --queue vision\n" +
			"  llmos reserve cooling --start 2026-11-28T06:00 --for 1h --node gpu-1,gpu-2 --maintenance",
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.dryRun && o.output.JSON {
				return clibase.InvalidInputf("--output json cannot be used with --dry-run, which prints only text").
					Hint("omit one of the flags")
			}
			r, err := reservationFromFlags(a, o, args[0])
			if err != nil {
				return err
			}
			return a.WithSession(cmd, &o.conn, func(ctx context.Context, s *clibase.Session) error {
				plan, err := s.PlanReservation(ctx, &pb.PlanReservationRequest{Reservation: r})
				if err != nil && o.dryRun { // otherwise the plan only adds a warning
					return mapReservationErrorToFlag(err)
				}
				stops := describeReservationConflicts(a, plan)
				if o.dryRun {
					a.Printf("%s\n", cmp.Or(stops, "no running job is expected to overlap the reservation"))
					a.Eprintf("dry run: the reservation was not created\n")
					return nil
				}
				resp, err := s.CreateReservation(ctx, &pb.CreateReservationRequest{Reservation: r})
				if err != nil {
					return mapReservationErrorToFlag(err)
				}
				return a.PrintResult(&o.output, resp, func() {
					a.Printf("created reservation %s: %s from %s to %s\n", r.Name, formatReservedCapacity(r, nil), a.FormatLocalTime(r.StartMs), a.FormatLocalTime(r.EndMs))
					if stops != "" {
						a.Printf("%s\n", stops)
					}
					if r.Kind == pb.ReservationKind_RESERVATION_KIND_USE {
						a.Eprintf("  llmos run --reservation %s -- ...   %s\n", r.Name, a.StderrColorizer().Colorize(clibase.StyleFaint, "# run a job in the reservation"))
					}
				})
			})
		},
	}
	o.conn.AddFlags(cmd)
	o.output.AddFlag(cmd)
	f := cmd.Flags()
	f.StringVar(&o.start, "start", "now", "start the reservation at `TIME`, such as 2026-11-25T08:00")
	f.StringVar(&o.duration, "for", "", "keep the reservation for `DURATION`, such as 2h or 3d (required)")
	f.Int32Var(&o.nodeCount, "nodes", 0, "reserve `N` whole nodes, selected by the scheduler")
	f.Int32Var(&o.gpus, "gpus", 0, "reserve `N` GPUs on as few nodes as possible")
	f.StringSliceVar(&o.nodeNames, "node", nil, "reserve these `NODES`, given as a comma-separated list of names or IDs")
	f.StringVar(&o.where, "where", "", "reserve only nodes that match `EXPRESSION`, such as 'gpu_model = H100-80GB'")
	f.StringVar(&o.queue, "queue", "", "allow all jobs in `QUEUE` to use the reservation without specifying --reservation")
	f.BoolVar(&o.maintenance, "maintenance", false, "create a maintenance reservation, in which no job can run")
	f.StringVar(&o.reason, "reason", "", "record `TEXT` as the reason for the reservation, shown by \"llmos reserve ls\"")
	f.BoolVar(&o.dryRun, "dry-run", false, "print the jobs that the reservation would stop, without creating the reservation")
	cmd.AddCommand(reserveListCommand(a), reserveRemoveCommand(a))
	return cmd
}

// reservationFromFlags builds and validates a reservation from the flags.
func reservationFromFlags(a *clibase.App, o *reserveFlags, name string) (*pb.Reservation, error) {
	r := &pb.Reservation{Name: name, Kind: pb.ReservationKind_RESERVATION_KIND_USE, NodeIds: o.nodeNames, Nodes: o.nodeCount, Gpus: o.gpus, Queue: o.queue, Reason: o.reason}
	if o.maintenance {
		r.Kind = pb.ReservationKind_RESERVATION_KIND_MAINTENANCE
	}
	var err error
	if r.StartMs = a.Now().UnixMilli(); o.start != "now" {
		if r.StartMs, err = jobspec.ParseTime(o.start, a.Location); err != nil {
			return nil, clibase.ErrorAtField(err, "--start")
		}
	}
	if o.duration == "" {
		return nil, clibase.InvalidInputf("--for is required").Hint("set the duration of the reservation, such as --for 2h")
	}
	length, err := jobspec.ParseDuration(o.duration)
	if err != nil {
		return nil, clibase.ErrorAtField(err, "--for")
	}
	r.EndMs = r.StartMs + length
	if o.where != "" {
		if r.Where, err = jobspec.ParseWhere(o.where); err != nil {
			return nil, clibase.ErrorAtField(err, "--where")
		}
	}
	if err := jobspec.ValidateReservation(r); err != nil {
		return nil, mapReservationErrorToFlag(err)
	}
	return r, nil
}

// flagByReservationField maps each reservation field to the flag that sets the field.
var flagByReservationField = map[string]string{"name": "", "start": "--start", "end": "--for", "nodes": "--nodes, --gpus, --node", "gpus": "--gpus",
	"node": "--node", "where": "--where", "queue": "--queue", "reason": "--reason",
	"start_ms": "--start", "end_ms": "--for", "node_ids": "--node"}

// describeReservationConflicts describes the jobs that would overlap a reservation. It returns "" if
// there are none or plan is nil.
func describeReservationConflicts(a *clibase.App, plan *pb.PlanReservationResponse) string {
	var lines []string
	if len(plan.GetStoppedJobIds()) > 0 {
		at := "now"
		if plan.StopMs > a.Now().UnixMilli() {
			at = "at " + a.FormatLocalTime(plan.StopMs)
		}
		lines = append(lines, "the reservation stops these jobs "+at+", unless they finish first: "+strings.Join(plan.GetStoppedJobIds(), ", "))
	}
	if len(plan.GetStayingJobIds()) > 0 {
		lines = append(lines, "these jobs are not preemptible and stay on the reserved nodes until they finish: "+strings.Join(plan.GetStayingJobIds(), ", "))
	}
	return strings.Join(lines, "\n")
}

// mapReservationErrorToFlag replaces the field name in a reservation error with the corresponding
// flag.
func mapReservationErrorToFlag(err error) error {
	f := fault.From(err)
	field, _, _ := strings.Cut(strings.TrimPrefix(f.Fault.Field, "reservation."), "[")
	if flag, known := flagByReservationField[field]; known {
		return f.At(flag, 0)
	}
	return f
}

func reserveListCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	var f clibase.OutputFormat
	cmd := &cobra.Command{
		Use: "ls", Short: "List reservations", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `List active and upcoming reservations, ordered by start time. Times are shown in your local time
zone.`,
		Example: "  llmos reserve ls",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				resp, err := s.ListReservations(ctx, &pb.ListReservationsRequest{})
				if err != nil {
					return err
				}
				return a.PrintResult(&f, resp, func() { ShowReservations(a, resp.Reservations, clibase.FetchNodeNames(ctx, s)) })
			})
		},
	}
	c.AddFlags(cmd)
	f.AddFlag(cmd)
	return cmd
}

// ShowReservations prints the table of reservations. nodes maps node IDs to names.
func ShowReservations(a *clibase.App, all []*pb.Reservation, nodes map[string]string) {
	if len(all) == 0 {
		a.Eprintf("no reservations found; for examples, run: llmos reserve --help\n")
		return
	}
	t := &clibase.Table{Header: []string{"NAME", "STATE", "START", "END", "ROOM", "FOR", "REASON"}}
	for _, r := range all {
		state := clibase.TableCell{Text: formatReservationState(a, r), Color: ""}
		if state.Text == "now" {
			state.Color = clibase.ColorGreen
		}
		who := "jobs with --reservation"
		switch {
		case r.Kind == pb.ReservationKind_RESERVATION_KIND_MAINTENANCE:
			who = "maintenance"
		case r.Queue != "":
			who = "queue " + r.Queue
		}
		t.AddRow(clibase.PlainCell(r.Name), state, clibase.PlainCell(a.FormatLocalTime(r.StartMs)), clibase.PlainCell(a.FormatLocalTime(r.EndMs)), clibase.PlainCell(formatReservedCapacity(r, nodes)), clibase.PlainCell(who), clibase.PlainCell(cmp.Or(r.Reason, "-")))
	}
	a.PrintTable(t)
}

func formatReservationState(a *clibase.App, r *pb.Reservation) string {
	now := a.Now().UnixMilli()
	switch {
	case now < r.StartMs:
		return "in " + clibase.FormatDuration(time.Duration(r.StartMs-now)*time.Millisecond)
	case now < r.EndMs:
		return "now"
	}
	return "over"
}

// formatReservedCapacity describes the reserved resources, such as "4 nodes where rack = r7", "32
// GPUs" or "gpu-1 and gpu-2".
func formatReservedCapacity(r *pb.Reservation, names map[string]string) string {
	text := ""
	switch {
	case len(r.NodeIds) > maxNamedReservationNodes:
		text = humanize.Plural(len(r.NodeIds), "node")
	case len(r.NodeIds) > 0:
		words := make([]string, len(r.NodeIds))
		for i, id := range r.NodeIds {
			words[i] = cmp.Or(names[id], id)
		}
		text = humanize.JoinWithAnd(words)
	case r.Nodes > 0:
		text = humanize.Plural(int(r.Nodes), "node")
	default:
		text = humanize.Plural(int(r.Gpus), "GPU")
	}
	if r.Where != nil {
		text += " where " + jobspec.FormatWhere(r.Where)
	}
	return text
}

const maxNamedReservationNodes = 4 // a reservation with more nodes shows only the node count

func reserveRemoveCommand(a *clibase.App) *cobra.Command {
	var c clibase.ConnectionFlags
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete a reservation and release its capacity",
		Args:    clibase.RequireArgCount(1, 1, "the name of one reservation"),
		Example: "  llmos reserve rm friday",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
				if _, err := s.RemoveReservation(ctx, &pb.RemoveReservationRequest{Name: args[0]}); err != nil {
					return err
				}
				a.Printf("deleted reservation %s\n", args[0])
				return nil
			})
		},
	}
	c.AddFlags(cmd)
	return cmd
}
