// Command transport compares llmos transfers between agents with plain TCP, TLS, gRPC streaming,
// rsync and scp. All methods are measured in one run, over rate-limited links between private
// network namespaces. The command prints a table for each case, then one line of JSON, nested by
// case and link, with ratios relative to each baseline. There are no pass/fail thresholds. Run it
// with `make bench-transport`.
//
// Each result is the median of several rounds, in which the methods take turns. A transfer is timed
// from the receiver's first request until the last byte is in the receiver's file. Files are stored
// in memory on both sides.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"llmos/test/harness/rig/wires"
)

type options struct {
	rounds     int
	cases      string
	weightsDir string
	links      string
	contents   string
	peers      string
	base       string
	isolated   bool
}

// benchmark is one case that the -cases flag can select.
type benchmark struct {
	name        string
	description string
	run         func(ctx context.Context, l *testbed) (any, error)
}

// benchmarks lists the cases in the order in which they run.
var benchmarks = []benchmark{
	{"one", "one to one, by link and content", benchOneToOne},
	{"fast", "CPU time on an unlimited link, and speed on a link that limits each flow", benchFastLinks},
	{"many", "one to 4, 8 and 16 at once", benchOneToMany},
	{"checkpoints", "a series of checkpoints of real training", benchCheckpoints},
	{"cost", "the codec that the cost model chooses, and what each would have done", benchCostModel},
	{"loss", "hosts that die in the middle", benchHostLoss},
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == "peer" {
		os.Exit(peerMain(os.Args[2:]))
	}
	var o options
	flag.IntVar(&o.rounds, "rounds", 5, "rounds of each measurement")
	flag.StringVar(&o.cases, "cases", "", "cases to run, separated by commas; empty: all")
	flag.StringVar(&o.links, "links", "", "links of the cases one and cost, separated by commas; empty: all")
	flag.StringVar(&o.contents, "contents", "", "contents of the cases one and cost, separated by commas; empty: all")
	flag.StringVar(&o.peers, "peers", "", "programs of case one beside llmos, separated by commas; empty: all")
	flag.StringVar(&o.weightsDir, "weights", "", "a folder with real weights to measure beside the synthetic ones")
	flag.StringVar(&o.base, "base", "", "commit to measure as well in the case fast")
	flag.BoolVar(&o.isolated, "isolated", false, "set by the program itself inside its network namespace")
	flag.Parse()
	if err := wires.CheckSupport(); err != nil {
		fmt.Fprintln(os.Stderr, "bench-transport:", err)
		os.Exit(1)
	}
	if !o.isolated {
		if _, err := buildBase(context.Background(), o.base); err != nil { // modules cannot be downloaded later
			fmt.Fprintln(os.Stderr, "bench-transport:", err)
			os.Exit(1)
		}
		os.Exit(wires.Reexec())
	}
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-transport:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	chosen := strings.Split(o.cases, ",")
	for _, name := range chosen {
		if name != "" && !slices.ContainsFunc(benchmarks, func(b benchmark) bool { return b.name == name }) {
			return fmt.Errorf("there is no case %q", name)
		}
	}
	l, err := newTestbed(o)
	if err != nil {
		return err
	}
	defer l.close()
	report := map[string]any{}
	for _, b := range benchmarks {
		if o.cases != "" && !slices.Contains(chosen, b.name) {
			continue
		}
		fmt.Printf("== %s: %s\n", b.name, b.description)
		if report[b.name], err = b.run(ctx, l); err != nil {
			return fmt.Errorf("case %s: %w", b.name, err)
		}
	}
	line, err := json.Marshal(report)
	if err != nil {
		return err
	}
	fmt.Println(string(line))
	return nil
}
