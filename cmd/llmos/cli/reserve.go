package cli

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// reserveFlags holds the flags of `llmos reserve`.
type reserveFlags struct {
	conn        connectionFlags
	output      outputFormat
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

func reserveCommand(a *app) *cobra.Command {
	o := &reserveFlags{}
	cmd := &cobra.Command{
		Use: "reserve NAME", Short: "Reserve nodes or GPUs for a period of time", Long: reserveLong, Args: requireArgCount(1, 1, "the name of one reservation"),
		Example: "  llmos reserve friday --start 2026-11-27T08:00 --for 4h --nodes 4\n" +
			"  llmos reserve demo --for 2h --gpus 32 --where 'gpu_model = H100-80GB' --queue vision\n" +
			"  llmos reserve cooling --start 2026-11-28T06:00 --for 1h --node gpu-1,gpu-2 --maintenance",
		RunE: func(cmd *cobra.Command, args []string) error {
			if o.dryRun && o.output.json {
				return invalidInputf("--output json cannot be used with --dry-run, which prints only text").Hint("omit one of the flags")
			}
			r, err := reservationFromFlags(a, o, args[0])
			if err != nil {
				return err
			}
			return a.withSession(cmd, &o.conn, func(ctx context.Context, s *session) error {
				plan, err := s.PlanReservation(ctx, &pb.PlanReservationRequest{Reservation: r})
				// A server of an earlier release cannot plan a reservation, but can create it.
				if err != nil && o.dryRun {
					return mapReservationErrorToFlag(err)
				}
				stops := describeReservationConflicts(a, plan)
				if o.dryRun {
					a.printf("%s\n", cmp.Or(stops, "no running job is expected to overlap the reservation"))
					a.eprintf("dry run: the reservation was not created\n")
					return nil
				}
				resp, err := s.CreateReservation(ctx, &pb.CreateReservationRequest{Reservation: r})
				if err != nil {
					return mapReservationErrorToFlag(err)
				}
				return a.printResult(&o.output, resp, func() {
					a.printf("created reservation %s: %s from %s to %s\n", r.Name, formatReservedCapacity(r, nil), a.formatLocalTime(r.StartMs), a.formatLocalTime(r.EndMs))
					if stops != "" {
						a.printf("%s\n", stops)
					}
					if r.Kind == pb.ReservationKind_RESERVATION_KIND_USE {
						a.eprintf("  llmos run --reservation %s -- ...   %s\n", r.Name, a.stderrColorizer().colorize(styleFaint, "# run a job in the reservation"))
					}
				})
			})
		},
	}
	o.conn.addFlags(cmd)
	o.output.addFlag(cmd)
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
func reservationFromFlags(a *app, o *reserveFlags, name string) (*pb.Reservation, error) {
	r := &pb.Reservation{Name: name, Kind: pb.ReservationKind_RESERVATION_KIND_USE, NodeIds: o.nodeNames, Nodes: o.nodeCount, Gpus: o.gpus, Queue: o.queue, Reason: o.reason}
	if o.maintenance {
		r.Kind = pb.ReservationKind_RESERVATION_KIND_MAINTENANCE
	}
	var err error
	if r.StartMs = a.now().UnixMilli(); o.start != "now" {
		if r.StartMs, err = jobspec.ParseTime(o.start, a.location); err != nil {
			return nil, errorAtField(err, "--start")
		}
	}
	if o.duration == "" {
		return nil, invalidInputf("--for is required").Hint("set the duration of the reservation, such as --for 2h")
	}
	length, err := jobspec.ParseDuration(o.duration)
	if err != nil {
		return nil, errorAtField(err, "--for")
	}
	r.EndMs = r.StartMs + length
	if o.where != "" {
		if r.Where, err = jobspec.ParseWhere(o.where); err != nil {
			return nil, errorAtField(err, "--where")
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
func describeReservationConflicts(a *app, plan *pb.PlanReservationResponse) string {
	var lines []string
	if len(plan.GetStoppedJobIds()) > 0 {
		at := "now"
		if plan.StopMs > a.now().UnixMilli() {
			at = "at " + a.formatLocalTime(plan.StopMs)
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

func reserveListCommand(a *app) *cobra.Command {
	var c connectionFlags
	var f outputFormat
	cmd := &cobra.Command{
		Use: "ls", Short: "List reservations", Args: requireArgCount(0, 0, "no arguments"),
		Long: `List active and upcoming reservations, ordered by start time. Times are shown in your local time
zone.`,
		Example: "  llmos reserve ls",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				resp, err := s.ListReservations(ctx, &pb.ListReservationsRequest{})
				if err != nil {
					return err
				}
				return a.printResult(&f, resp, func() { showReservations(a, resp.Reservations, fetchNodeNames(ctx, s)) })
			})
		},
	}
	c.addFlags(cmd)
	f.addFlag(cmd)
	return cmd
}

func showReservations(a *app, all []*pb.Reservation, nodes map[string]string) {
	if len(all) == 0 {
		a.eprintf("no reservations found; for examples, run: llmos reserve --help\n")
		return
	}
	t := &table{header: []string{"NAME", "STATE", "START", "END", "ROOM", "FOR", "REASON"}}
	for _, r := range all {
		state := tableCell{formatReservationState(a, r), ""}
		if state.text == "now" {
			state.color = colorGreen
		}
		who := "jobs with --reservation"
		switch {
		case r.Kind == pb.ReservationKind_RESERVATION_KIND_MAINTENANCE:
			who = "maintenance"
		case r.Queue != "":
			who = "queue " + r.Queue
		}
		t.addRow(plainCell(r.Name), state, plainCell(a.formatLocalTime(r.StartMs)), plainCell(a.formatLocalTime(r.EndMs)), plainCell(formatReservedCapacity(r, nodes)), plainCell(who), plainCell(cmp.Or(r.Reason, "-")))
	}
	a.printTable(t)
}

func formatReservationState(a *app, r *pb.Reservation) string {
	now := a.now().UnixMilli()
	switch {
	case now < r.StartMs:
		return "in " + formatDuration(time.Duration(r.StartMs-now)*time.Millisecond)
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
		text = joinWithAnd(words)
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

func reserveRemoveCommand(a *app) *cobra.Command {
	var c connectionFlags
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete a reservation and release its capacity", Args: requireArgCount(1, 1, "the name of one reservation"),
		Example: "  llmos reserve rm friday",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withSession(cmd, &c, func(ctx context.Context, s *session) error {
				if _, err := s.RemoveReservation(ctx, &pb.RemoveReservationRequest{Name: args[0]}); err != nil {
					return err
				}
				a.printf("deleted reservation %s\n", args[0])
				return nil
			})
		},
	}
	c.addFlags(cmd)
	return cmd
}
