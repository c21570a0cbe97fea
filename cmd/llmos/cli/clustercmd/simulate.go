package clustercmd

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/daemon/daemonutil"
	"llmos/cmd/llmos/plot"
	"llmos/proto/util/humanize"
	"llmos/proto/util/textfile/open"
	"llmos/server/simulate"
)

// simulateFlags holds the flags of `llmos simulate`.
type simulateFlags struct {
	nodes, trace, out string
	policies          []string
	scale             float64
	maxJobs           int
	seed              int64
	checkpoint        time.Duration
	restart           time.Duration
	format            clibase.OutputFormat
}

// SimulateCommand returns the command llmos simulate.
func SimulateCommand(a *clibase.App) *cobra.Command {
	var s simulateFlags
	var names []string
	for _, p := range simulate.Policies() {
		names = append(names, fmt.Sprintf("  %-18s %s", p.Name, p.Description))
	}
	cmd := &cobra.Command{
		Use: "simulate --nodes NODES --trace FILE", Short: "Simulate scheduling policies on a recorded workload", Args: clibase.RequireArgCount(0, 0, "no arguments"),
		Long: `Replay a recorded workload on a simulated cluster to compare scheduling policies or cluster sizes.
The simulation runs the real llmos scheduler in simulated time and needs no running cluster. Times
are in seconds unless a unit is shown.

--trace accepts the output of "llmos history export", or a public trace in the openb, Philly or
Pollux format. llmos detects the format from the file's header.

--nodes accepts a cluster size such as 64x8xH100-80GB (64 nodes with 8 H100-80GB GPUs each), or a
CSV file with the columns sn,cpu_milli,memory_mib,gpu,model.

Policies:
` + strings.Join(names, "\n"),
		Example: "  llmos simulate --nodes 64x8xH100-80GB --trace history.jsonl --policy fifo+easy,fair\n" +
			"  llmos simulate --nodes nodes.csv --trace pods.csv --scale-nodes 1.2 --out plots",
		RunE: func(cmd *cobra.Command, _ []string) error { return runSimulation(cmd.Context(), a, &s) },
	}
	flags := cmd.Flags()
	flags.StringVar(&s.nodes, "nodes", "", "simulate these `NODES`, given as a CSV file or a cluster size; for example, 64x8xH100-80GB is 64 nodes with 8 H100-80GB GPUs each")
	flags.StringVar(&s.trace, "trace", "", "replay the jobs in this trace `FILE`; to read standard input, use --trace -")
	flags.StringSliceVar(&s.policies, "policy", []string{simulate.DefaultPolicy}, "comma-separated scheduling `POLICIES` to compare")
	flags.Float64Var(&s.scale, "scale-nodes", 1, "multiply the number of simulated nodes by `FACTOR`, such as 1.2")
	flags.StringVar(&s.out, "out", "", "save charts of the results as SVG and PNG files in `DIR`")
	flags.IntVar(&s.maxJobs, "jobs", 0, "replay only the first `N` jobs of the trace (default: all jobs)")
	flags.Int64Var(&s.seed, "seed", 0, "shuffle jobs that have the same submit time, with this random `SEED` (default: keep the order of the trace)")
	flags.DurationVar(&s.checkpoint, "checkpoint", simulate.DefaultCheckpointInterval, "assume that simulated jobs save a checkpoint every `DURATION`; with a negative value, preempted jobs lose no work")
	flags.DurationVar(&s.restart, "restart", simulate.DefaultRestartOverhead, "assume that a simulated job needs `DURATION` to restart after preemption; a negative value means no delay")
	s.format.AddFlag(cmd)
	return cmd
}

// simulationGCPercent is the GOGC value during a simulation.
const simulationGCPercent = 400

func runSimulation(ctx context.Context, a *clibase.App, s *simulateFlags) error {
	nodes, jobs, err := loadSimulationInputs(ctx, a, s)
	if err != nil {
		return err
	}
	if s.out != "" {
		if err := os.MkdirAll(s.out, 0o755); err != nil {
			return clibase.InvalidInputf("cannot create the directory for the charts: %w", err).
				Hint("use a writable directory").At("--out", 0)
		}
	}
	var results []*simulate.Result
	// Most allocations live for a single scheduling pass. Collecting less often makes the
	// simulation 20% faster.
	daemonutil.SetGCPercent(simulationGCPercent)
	for _, policy := range s.policies {
		bar := newProgressBar(a, "simulating "+policy)
		r, err := simulate.Run(ctx, simulate.Options{Nodes: nodes, Jobs: jobs, Policy: policy, Seed: s.seed,
			Checkpoint: s.checkpoint, Restart: s.restart, Progress: bar.update})
		bar.clear()
		if err != nil {
			return err
		}
		results = append(results, r)
	}
	if err := showSimulation(a, s, results); err != nil {
		return err
	}
	if s.out == "" {
		return nil
	}
	a.Eprintf("creating charts ...\n")
	files, err := plot.WriteSimulationCharts(ctx, s.out, results)
	if err != nil {
		return err
	}
	a.Eprintf("wrote %s to %s\n", humanize.Plural(len(files), "chart file"), s.out)
	return nil
}

// loadSimulationInputs validates the flags and loads the nodes and the trace.
func loadSimulationInputs(ctx context.Context, a *clibase.App, s *simulateFlags) ([]simulate.Node, []simulate.TraceJob, error) {
	switch {
	case s.nodes == "":
		return nil, nil, clibase.InvalidInputf("no simulated nodes were specified").Hint("set --nodes to a CSV file or a cluster size such as 64x8xH100-80GB").At("--nodes", 0)
	case s.trace == "":
		return nil, nil, clibase.InvalidInputf("no trace was specified").Hint("set --trace to a trace file; to create one, run: llmos history export").At("--trace", 0)
	case !(s.scale > 0 && s.scale <= 1000) || math.IsNaN(s.scale):
		return nil, nil, clibase.InvalidInputf("invalid scale factor %v", s.scale).Hint("use a factor greater than 0 and at most 1000").At("--scale-nodes", 0)
	case len(s.policies) == 0:
		return nil, nil, clibase.InvalidInputf("no policy was specified").
			Hint("to list the policies, run: llmos simulate --help").At("--policy", 0)
	case s.maxJobs < 0:
		return nil, nil, clibase.InvalidInputf("invalid job count %d: must not be negative", s.maxJobs).Hint("omit --jobs to simulate all jobs").At("--jobs", 0)
	}
	for _, p := range s.policies {
		if err := simulate.ValidatePolicyName(p); err != nil {
			return nil, nil, err
		}
	}
	nodes, err := loadSimulatedNodes(ctx, a, s.nodes)
	if err != nil {
		return nil, nil, err
	}
	if err := simulate.CheckClusterSize(nodes, s.scale); err != nil {
		return nil, nil, err
	}
	t, err := readTrace(ctx, a, s.trace)
	if err != nil {
		return nil, nil, err
	}
	if s.maxJobs > 0 && s.maxJobs < len(t.Jobs) {
		t.Jobs = t.Jobs[:s.maxJobs]
	}
	return simulate.ScaleCluster(nodes, s.scale), t.Jobs, nil
}

func loadSimulatedNodes(ctx context.Context, a *clibase.App, text string) ([]simulate.Node, error) {
	if simulate.IsClusterShape(text) {
		return simulate.ParseClusterShape(text)
	}
	f, err := a.OpenInputFile(ctx, clibase.InputFile{Name: text, Description: "file", MaxBytes: open.Unlimited, NotFoundHint: "use an existing CSV file, or a cluster size such as 64x8xH100-80GB"})
	if err != nil {
		return nil, clibase.ErrorAtField(err, "--nodes")
	}
	defer f.Close()
	return simulate.ReadNodes(text, f)
}

func readTrace(ctx context.Context, a *clibase.App, name string) (*simulate.Trace, error) {
	f, err := a.OpenInputFile(ctx, clibase.InputFile{Name: name, Description: "file", MaxBytes: open.Unlimited, NotFoundHint: "to create a trace, run: llmos history export > FILE"})
	if err != nil {
		return nil, clibase.ErrorAtField(err, "--trace")
	}
	defer f.Close()
	if name == "-" {
		name = "standard input"
	}
	if f.CanRewind() {
		if err := simulate.CheckRowLimit(name, f); err != nil {
			return nil, err
		}
		if err := f.Rewind(); err != nil {
			return nil, err
		}
	}
	return simulate.ReadTrace(name, f)
}

// showSimulation prints the results, with one table column or one JSON object per policy.
func showSimulation(a *clibase.App, s *simulateFlags, results []*simulate.Result) error {
	if s.format.JSON {
		out := json.NewEncoder(a.Out)
		for _, r := range results {
			if err := out.Encode(r); err != nil {
				return fmt.Errorf("cannot print the result: %w", err)
			}
		}
		return nil
	}
	first := results[0]
	a.Printf("%s on %s\n", humanize.Plural(first.Jobs, "job"), humanize.Plural(first.Devices, "device"))
	if first.Impossible > 0 {
		a.Printf("%s could not run on this cluster even if it were empty, and %s excluded\n", humanize.Plural(first.Impossible, "job"), clibase.IsOrAre(first.Impossible))
	}
	t := &clibase.Table{Header: []string{""}}
	for _, r := range results {
		t.Header = append(t.Header, r.Policy)
		if r.Refused > 0 {
			a.Printf("%s: %s rejected at submission\n", r.Policy, humanize.Plural(r.Refused, "job"))
		}
	}
	for i, f := range first.MetricRows() {
		row := []clibase.TableCell{clibase.PlainCell(f.Name)}
		for _, r := range results {
			row = append(row, clibase.PlainCell(r.MetricRows()[i].Text))
		}
		t.AddRow(row...)
	}
	a.PrintTable(t)
	return nil
}

// progressBar shows the progress of a long operation if standard error is a terminal.
type progressBar struct {
	a         *clibase.App
	label     string
	startTime time.Time
	lastDraw  time.Time
}

func newProgressBar(a *clibase.App, what string) *progressBar {
	return &progressBar{a: a, label: what, startTime: a.Now()}
}

const simulationBarWidth = 30 // in columns

func (b *progressBar) update(done, all int) {
	if !b.a.ErrTTY || all == 0 {
		return
	}
	now := b.a.Now()
	if now.Sub(b.lastDraw) < clibase.SpinnerInterval {
		return
	}
	b.lastDraw = now
	full := simulationBarWidth * done / all
	left := ""
	if spent := now.Sub(b.startTime); done > 0 && spent > time.Second {
		left = ", " + clibase.FormatDuration(time.Duration(float64(spent)/float64(done)*float64(all-done))) + " left"
	}
	b.a.Eprintf("\r\x1b[K%s %s%s %d/%d%s", b.label, strings.Repeat("█", full), strings.Repeat("░", simulationBarWidth-full), done, all, left)
}

func (b *progressBar) clear() {
	if b.a.ErrTTY {
		b.a.Eprintf("\r\x1b[K")
	}
}
