// Command gang measures what a sharded save and a restart of a large gang cost a real server. Run it
// with `make bench-gang`.
//
// Simulated agents use the real protocol. The command fails unless the server's CPU time, and the
// bytes that a restart sends, are at most a twentieth of those of a base commit. It also runs both events on
// three servers, and fails if the leader or the term changes.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"

	"llmos/proto/limits"
	"llmos/test/harness/rig"
)

// minGain is the factor by which each cost must be below the base's cost.
const minGain = 20

type options struct {
	bin          string
	base         string
	baseBin      string
	saveRanks    int
	restartRanks int
	ranksPerNode int
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "directory with the binaries of this checkout")
	flag.StringVar(&o.base, "base", "d53cb9d1", "commit to compare with")
	flag.StringVar(&o.baseBin, "base-bin", "", "directory with the binaries of the base; by default, the base is built")
	flag.IntVar(&o.saveRanks, "save-ranks", 2000, "ranks of the gang that saves")
	flag.IntVar(&o.restartRanks, "restart-ranks", 1000, "ranks of the gang that restarts")
	flag.IntVar(&o.ranksPerNode, "ranks-per-node", 8, "ranks on each node: 1, 2, 4 or 8")
	flag.Parse()
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-gang:", err)
		os.Exit(1)
	}
}

func run(o options) (err error) {
	if !slices.Contains([]int{1, 2, 4, 8}, o.ranksPerNode) {
		return fmt.Errorf("invalid number of ranks per node %d: must be 1, 2, 4 or 8", o.ranksPerNode)
	}
	if min(o.saveRanks, o.restartRanks) < 2 || max(o.saveRanks, o.restartRanks) > limits.Tasks {
		return fmt.Errorf("invalid number of ranks: must be from 2 to %d", limits.Tasks)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if o.baseBin == "" {
		if o.baseBin, err = buildBase(ctx, o.base); err != nil {
			return err
		}
	}
	events := []event{
		{name: "save", ranks: o.saveRanks, priorSaves: steadySaves, run: (*gang).save},
		{name: "restart", ranks: o.restartRanks, priorSaves: 1, limitsBytes: true, run: (*gang).restart},
	}
	fmt.Printf("%-8s %6s  %-24s %10s %10s  %s\n", "event", "ranks", "servers", "CPU s", "sent MB", "leader")
	var violations []string
	for _, e := range events {
		found, err := compare(ctx, o, e)
		if err != nil {
			return err
		}
		violations = append(violations, found...)
	}
	if len(violations) > 0 {
		return errors.New("limits exceeded:\n  " + strings.Join(violations, "\n  "))
	}
	return nil
}

// buildBase returns the directory with the binaries of the named commit.
func buildBase(ctx context.Context, name string) (string, error) {
	root, err := rig.Root()
	if err != nil {
		return "", err
	}
	commit, err := rig.FindCommit(ctx, root, name)
	if err != nil {
		return "", err
	}
	return commit.BinDir(ctx, rig.BuildConfig{Name: "server", Packages: []string{"./cmd/llmos"}})
}

// compare measures an event on three clusters, prints the results, and returns the exceeded limits.
func compare(ctx context.Context, o options, e event) (violations []string, _ error) {
	var base, single, replicated result
	for _, side := range []struct {
		name    string
		bin     string
		servers int
		result  *result
	}{
		{"one of the base", o.baseBin, 1, &base},
		{"one of this checkout", o.bin, 1, &single},
		{"three of this checkout", o.bin, 3, &replicated},
	} {
		r, err := measure(ctx, side.bin, side.servers, o.ranksPerNode, e)
		if err != nil {
			return nil, fmt.Errorf("%s with %s: %w", e.name, side.name, err)
		}
		*side.result = r
		leader := "unchanged"
		if r.leaderChanged {
			leader = "changed"
		}
		fmt.Printf("%-8s %6d  %-24s %10.2f %10.2f  %s\n", e.name, e.ranks, side.name, r.cpuSeconds, float64(r.sentBytes)/1e6, leader)
	}
	cpuGain := base.cpuSeconds / single.cpuSeconds
	bytesGain := float64(base.sentBytes) / float64(single.sentBytes)
	fmt.Printf("%-8s %6d  %-24s %10.1f %10.1f\n", e.name, e.ranks, "base / this checkout", cpuGain, bytesGain)
	if single.cpuSeconds*minGain > base.cpuSeconds {
		violations = append(violations, fmt.Sprintf("%s: the base needs %.1f times the CPU time, want at least %d", e.name, cpuGain, minGain))
	}
	if e.limitsBytes && single.sentBytes*minGain > base.sentBytes {
		violations = append(violations, fmt.Sprintf("%s: the base sends %.1f times the bytes, want at least %d", e.name, bytesGain, minGain))
	}
	if replicated.leaderChanged {
		violations = append(violations, e.name+": the leader or the term of three servers changed")
	}
	return violations, nil
}
