// Command healthy verifies that failure detection never stops a healthy gang. It runs three servers
// and five agents, each in its own network namespace. Gangs run eight at a time, with an enforcing
// lease and `hung_after: 10s`. Each batch is exposed to one harmless disruption. Afterwards every
// gang must make progress and succeed in its first attempt, and no rank may have been suspended.
//
// To prove that detection is active, the command first makes hosts unreachable and ranks hang.
// Those gangs must be restarted. The command needs root. Run it with `make healthy`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"llmos/test/harness/rig"
	"llmos/test/harness/rig/wires"
)

const (
	servers, agents = 3, 5
	gangsPerRound   = 8 // gangs that run at the same time
	minDisruption   = 12 * time.Second
	maxDisruption   = 55 * time.Second
)

type options struct {
	bin, only      string
	runs, failures int
	seed           uint64
	isolated       bool
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "directory of the built programs")
	flag.IntVar(&o.runs, "runs", 200, "healthy gangs")
	flag.IntVar(&o.failures, "ills", 1, "how often each real failure is met")
	flag.StringVar(&o.only, "only", "", "the one mishap or failure to meet")
	flag.Uint64Var(&o.seed, "seed", 1, "of how long mishaps last, and whom they meet")
	flag.BoolVar(&o.isolated, "isolated", false, "set by the program itself inside its namespaces")
	flag.Parse()
	err := wires.CheckSupport()
	switch {
	case flag.Arg(0) == "rank":
		err = runRank(flag.Arg(1))
	case err == nil && !o.isolated:
		os.Exit(wires.Reexec())
	case err == nil:
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		err = run(ctx, o)
		stop()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "healthy:", err)
		os.Exit(1)
	}
}

// run starts the cluster and runs all scenarios. It keeps the working directory on failure.
func run(ctx context.Context, o options) (err error) {
	s := &testbed{rng: rand.New(rand.NewPCG(o.seed, 0))}
	cfg := rig.Config{Servers: servers, Agents: agents, NoSharedDir: true,
		Host: func(kind string, i int) ([]string, string) {
			return wires.CommandPrefix(hostName(kind, i)), hostIP(kind, i)
		}}
	if cfg.Bin, err = filepath.Abs(o.bin); err != nil {
		return err
	}
	if cfg.Dir, err = os.MkdirTemp("", "llmos-healthy-"); err != nil {
		return err
	}
	var hosts []wires.Host
	for i := range servers {
		hosts = append(hosts, wires.Host{Name: hostName("server", i), IP: hostIP("server", i)})
	}
	for i := range agents {
		hosts = append(hosts, wires.Host{Name: hostName("agent", i), IP: hostIP("agent", i)})
	}
	if s.net, err = wires.New(hosts); err != nil {
		return err
	}
	defer func() {
		if s.unmountDisks(); err != nil {
			err = fmt.Errorf("%w; the logs are in %s", err, cfg.Dir)
			return
		}
		err = os.RemoveAll(cfg.Dir)
	}()
	if err := errors.Join(s.mountDisk(cfg.Dir, hostName("agent", 0)), s.mountDisk(cfg.Dir, hostName("server", 0))); err != nil {
		return err
	}
	if s.Cluster, err = rig.Start(ctx, cfg); err != nil {
		return err
	}
	defer s.Close()
	if s.client, err = s.Client(); err != nil {
		return err
	}
	defer s.client.Close()
	return errors.Join(s.runFailures(ctx, o), s.runDisruptions(ctx, o))
}

func hostName(kind string, i int) string { return fmt.Sprintf("%s%d", kind, i+1) }

func hostIP(kind string, i int) string {
	if kind == "server" {
		return fmt.Sprintf("10.77.0.%d", 10+i)
	}
	return fmt.Sprintf("10.77.0.%d", 20+i)
}

// runDisruptions cycles through the disruptions until o.runs gangs have run. The first cycle uses
// the maximum duration, and later cycles use random durations.
func (ts *testbed) runDisruptions(ctx context.Context, o options) error {
	list := slices.DeleteFunc(slices.Clone(disruptions), func(m disruption) bool { return o.only != "" && m.name != o.only })
	runs, affected := 0, 0
	for round := 0; runs < o.runs && len(list) > 0; round++ {
		m, duration := list[round%len(list)], maxDisruption
		if round >= len(list) {
			duration = (minDisruption + time.Duration(ts.rng.Int64N(int64(maxDisruption-minDisruption)))).Round(time.Second)
		}
		n := min(gangsPerRound, o.runs-runs)
		problems, err := ts.runRound(ctx, m, duration, n)
		if err != nil {
			return fmt.Errorf("%s: %w", m.name, err)
		}
		runs, affected = runs+n, affected+len(problems)
		fmt.Printf("%3d runs  %-28s %3s  %d of %d gangs harmed\n", runs, m.name, duration, len(problems), n)
		for _, harm := range problems {
			fmt.Println("         ", harm)
		}
	}
	if fmt.Printf("%d of %d healthy gangs were ended or suspended\n", affected, runs); affected > 0 {
		return errors.New("llmos ended or suspended healthy gangs, want none affected")
	}
	return nil
}
