// Command functions measures the time to submit Python functions to a local cluster and collect the
// results, compared with submitit's local executor. Run it with `make bench-functions`.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"

	"llmos/test/harness/rig"
)

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	packages := flag.String("packages", "", "folder with submitit and cloudpickle")
	count := flag.String("count", "1000", "functions of the large sweep")
	flag.Parse()
	if err := run(*bin, *packages, *count); err != nil {
		fmt.Fprintln(os.Stderr, "functions:", err)
		os.Exit(1)
	}
}

func run(bin, packages, count string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	root, err := rig.Root()
	if err != nil {
		return err
	}
	cluster, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 1, Devices: "none"})
	if err != nil {
		return err
	}
	defer end()
	cmd := exec.CommandContext(ctx, "python3", filepath.Join(root, "test/bench/functions/functions.py"), count)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.Env = append(os.Environ(), "LLMOS_CLIENT_DIR="+cluster.ClientDir(), "LLMOS_PROGRAM="+cluster.LLMOS(),
		"PYTHONPATH="+filepath.Join(root, "agent/sdk/python/src")+":"+packages)
	return cmd.Run()
}
