package accesscmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/audit"
	"llmos/server/jobspec"
)

// This file implements `llmos audit`. The servers merge and compare their audit logs, and the CLI
// only prints the result.

const auditLong = `Show the audit log, oldest entry first. The audit log records:
  - every change that a user requested
  - denied requests
  - commands run in tasks, and connections forwarded to tasks
  - reads of another user's job logs
  - artifact downloads
  - backups and certificate renewals
  - failed authentication

The command queries every server and compares their logs. The command prints a warning to standard
error if a server is unreachable. The command also warns if one server's record of changes differs
from the other servers' records, which can indicate tampering.

With -o json, each entry is one line of JSON and includes the request parameters.

Only administrators can read the audit log.`

// AuditCommand returns the `llmos audit` command.
func AuditCommand(a *clibase.App) *cobra.Command {
	var req pb.ListAuditRequest
	var since string
	var raw bool
	cmd := &cobra.Command{Use: "audit", Short: "Show the audit log", Long: auditLong, Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Example: "  llmos audit --since 2d\n  llmos audit --who ann --method StopJob\n  llmos audit --job train -o json"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	f := cmd.Flags()
	f.StringVar(&req.Who, "who", "", "show only requests from this `USER`, or from a server or agent ID such as s-3f9c02d1a4be")
	f.StringVar(&since, "since", "", "show only entries newer than `DURATION`, such as 2d or 90m")
	f.StringVar(&req.Method, "method", "", "show only calls to this API `METHOD`, such as StopJob")
	f.StringVar(&req.Job, "job", "", "show only entries about this `JOB`, given as a job ID or name")
	f.Int32Var(&req.Limit, "limit", 1000, "show at most the `N` most recent entries")
	f.BoolVar(&raw, "json", false, "print JSON; the same as -o json")
	cmd.RunE = func(*cobra.Command, []string) error {
		if req.Limit <= 0 {
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid limit %d: must be at least 1", req.Limit).At("--limit", 0).Hint("omit --limit to show up to 1000 entries")
		}
		if since != "" {
			ms, err := jobspec.ParseDuration(since)
			if err != nil {
				return fault.From(err).At("--since", 0)
			}
			req.SinceMs = time.Now().UnixMilli() - ms
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			return showAudit(ctx, a, s, &req, raw || output.JSON)
		})
	}
	return cmd
}

func showAudit(ctx context.Context, a *clibase.App, s *clibase.Session, req *pb.ListAuditRequest, raw bool) error {
	stream, err := pb.NewAuditServiceClient(s).ListAudit(ctx, req)
	if err != nil {
		return err
	}
	var all pb.AuditPart
	for {
		part, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			return err
		}
		all.Lines, all.Servers, all.More = append(all.Lines, part.Lines...), append(all.Servers, part.Servers...), all.More || part.More
	}
	if raw {
		for _, line := range all.Lines {
			a.PrintData("%s\n", line)
		}
	} else if err := writeAuditTable(a.Out, all.Lines, fetchUserNames(ctx, s)); err != nil {
		return err
	}
	for _, note := range auditWarnings(&all) {
		a.Eprintf("%s\n", note)
	}
	return nil
}

// fetchUserNames returns user names by user ID and credential ID. The map is empty if the request fails.
func fetchUserNames(ctx context.Context, s *clibase.Session) map[string]string {
	all := map[string]string{}
	users, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{})
	if err != nil {
		return all
	}
	for _, v := range users.People {
		all[v.GetPerson().GetId()] = v.GetPerson().GetName()
		for _, k := range v.GetPerson().GetCredentials() {
			all[k.Id] = v.Person.Name
		}
	}
	return all
}

// writeAuditTable writes JSON audit entries as a table.
func writeAuditTable(out io.Writer, lines []string, names map[string]string) error {
	if len(lines) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "TIME\tWHO\tFROM\tMETHOD\tOUTCOME\tWHAT")
	for _, text := range lines {
		var l audit.Line
		if err := json.Unmarshal([]byte(text), &l); err != nil {
			return fmt.Errorf("an audit log entry is not valid JSON: %w", err)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", time.UnixMilli(l.TimeMS()).Format(time.DateTime), sanitizeAuditField(cmp.Or(names[l.Actor], l.Actor)), sanitizeAuditField(l.Address), sanitizeAuditField(l.Method), l.Outcome, sanitizeAuditField(summarizeAuditEntry(&l)))
	}
	return w.Flush()
}

// summarizeAuditEntry returns a short description of an entry for the WHAT column.
func summarizeAuditEntry(l *audit.Line) string {
	var words []string
	if l.AuthFailure != "" {
		words = append(words, "authentication failed ("+l.AuthFailure+")")
	}
	for _, word := range []string{l.Job, l.Node, l.Object} {
		if word != "" {
			words = append(words, word)
		}
	}
	if len(words) == 0 && l.Queue != "" {
		words = append(words, "queue "+l.Queue)
	}
	if len(l.Command) > 0 {
		words = append(words, "$ "+strings.Join(l.Command, " "))
	}
	if l.Port > 0 {
		words = append(words, fmt.Sprintf("port %d", l.Port))
	}
	if l.Exit != nil {
		words = append(words, fmt.Sprintf("exit code %d", *l.Exit))
	}
	if l.Seconds >= 1 {
		words = append(words, "after "+time.Duration(l.Seconds*float64(time.Second)).Round(time.Second).String())
	}
	if l.Count > 1 {
		words = append(words, fmt.Sprintf("%d times", l.Count))
	}
	return strings.Join(words, ", ")
}

// sanitizeAuditField replaces unprintable characters, so that user-supplied text cannot move the
// cursor or add columns. An empty field becomes "-".
func sanitizeAuditField(text string) string {
	if text == "" {
		return "-"
	}
	return strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return unicode.ReplacementChar
		}
		return r
	}, text)
}

// auditWarnings returns warnings about incomplete or inconsistent audit results.
func auditWarnings(all *pb.AuditPart) (out []string) {
	if all.More {
		out = append(out, "older entries were omitted; raise --limit to show more entries, or narrow the time range with a flag such as --since 2d")
	}
	var answered []*pb.AuditStanding
	for _, s := range all.Servers {
		if s.Unreached != "" {
			out = append(out, fmt.Sprintf("cannot query server %s, so the requests that this server handled are missing: %s", s.Server, s.Unreached))
			continue
		}
		answered = append(answered, s)
		for _, d := range s.Differs {
			out = append(out, fmt.Sprintf("the audit log of server %s is inconsistent: %s", s.Server, d))
		}
		if s.Lost > 0 {
			out = append(out, fmt.Sprintf("server %s has failed to write %d audit log entries since it started; see the server's log for the cause", s.Server, s.Lost))
		}
	}
	if len(answered) == 0 {
		return out
	}
	for _, g := range answered[0].Missing { // a gap common to all servers is also in the first server's list
		if countServersWithGap(answered, g) == len(answered) {
			out = append(out, fmt.Sprintf("no server has a complete audit log for changes %d to %d (server %s: %s)", g.From, g.To, answered[0].Server, g.Why))
		}
	}
	return out
}

// countServersWithGap returns the number of servers with a gap that overlaps the given gap.
func countServersWithGap(servers []*pb.AuditStanding, of *pb.AuditGap) (n int) {
	for _, s := range servers {
		for _, g := range s.Missing {
			if g.From <= of.To && of.From <= g.To {
				n++
				break
			}
		}
	}
	return n
}
