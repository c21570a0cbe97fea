// Command console measures the web console with Chromium against real servers. Run it with `make
// bench-console`.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	failovers := flag.Int("failovers", 10, "how often the leader is killed")
	nodes := flag.Int("nodes", 1000, "nodes of the large cluster")
	jobs := flag.Int("jobs", 100_000, "its jobs")
	open := flag.Duration("open", 0, "how long a page is left open at the end")
	runs := flag.Int("runs", 1000, "number of runs in the sweep")
	parts := flag.String("parts", "failover,large,sweep", "comma-separated measurements to run")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	measurements := map[string]func(browserEnv) error{
		"failover": func(e browserEnv) error {
			if *failovers <= 0 {
				return nil
			}
			return e.measureFailover(ctx, *failovers)
		},
		"large": func(e browserEnv) error { return e.measureLargeCluster(ctx, *nodes, *jobs, *open) },
		"sweep": func(e browserEnv) error { return e.measureSweep(ctx, *runs) },
	}
	if err := run(*bin, strings.Split(*parts, ","), measurements); err != nil {
		fmt.Fprintln(os.Stderr, "bench-console:", err)
		os.Exit(1)
	}
}

func run(bin string, parts []string, measurements map[string]func(browserEnv) error) error {
	env, err := newBrowserEnv(bin)
	if err != nil {
		return err
	}
	for _, part := range parts {
		measure := measurements[part]
		if measure == nil {
			return fmt.Errorf("unknown part %q; use failover, large or sweep", part)
		}
		if err := measure(env); err != nil {
			return err
		}
	}
	return nil
}
