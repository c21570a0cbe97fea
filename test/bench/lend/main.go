// Command lend demonstrates a service and a training job that share devices. It starts a local
// cluster with eight simulated devices, a service with a varying load, and an elastic training job
// that uses the remaining devices. The sharing relies only on llmos priorities, elastic jobs,
// checkpoints and autoscaling.
//
// The command reports device utilization, the time to reclaim a device when the load rises, and the
// training steps lost. It also plots the device allocation over time. It has no pass criteria. Run
// it with `make bench-lend`.
//
// The tasks run the same binary, as `lend rank` and `lend replica`.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"llmos/test/harness/rig"
)

type options struct {
	bin, out, corpus string
	pattern          loadPattern
}

func main() {
	var err error
	switch {
	case len(os.Args) == 3 && os.Args[1] == "rank":
		err = trainRank(os.Args[2])
	case len(os.Args) == 2 && os.Args[1] == "replica":
		err = runReplica()
	default:
		o := options{pattern: loadPattern{quietRate: 1.5, surgeRate: 15}}
		flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
		flag.StringVar(&o.out, "out", ".", "folder for lend.svg and lend.png")
		flag.StringVar(&o.corpus, "texts", "server/scheduler", "file or folder that the training reads")
		flag.IntVar(&o.pattern.surges, "surges", 2, "how often the load rises")
		flag.DurationVar(&o.pattern.quietDuration, "calm", 75*time.Second, "between surges")
		flag.DurationVar(&o.pattern.surgeDuration, "surge", 75*time.Second, "length of a surge")
		flag.Parse()
		err = run(o)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "lend:", err)
		os.Exit(1)
	}
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := os.MkdirAll(o.out, 0o755); err != nil {
		return err
	}
	door, err := rig.FreePort()
	if err != nil {
		return err
	}
	gateway := fmt.Sprintf("127.0.0.1:%d", door)
	cluster, end, err := rig.StartTemp(ctx, o.bin, rig.Config{Servers: 1, Agents: 1, Devices: fmt.Sprintf("%dxH100-80GB", devices),
		ServerArgs: func(int) []string { return []string{"--gateway", gateway} }})
	if err != nil {
		return err
	}
	defer end()
	key, err := cluster.Run(ctx, "key", "create", "--name", "lend", "--quiet")
	if err != nil {
		return err
	}
	s := &scenario{options: o, cluster: cluster, activityDir: filepath.Join(cluster.Dir, "tales"), load: &loadGenerator{url: "http://" + gateway, key: strings.TrimSpace(key)}}
	if err := s.start(ctx); err != nil {
		return err
	}
	fmt.Printf("%d devices; a service and an elastic training; %d surges within %s\n", devices, o.pattern.surges, o.pattern.total())
	began := time.Now()
	s.load.run(ctx, o.pattern)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	f, err := s.collectResults(ctx, began, time.Now())
	if err != nil {
		return err
	}
	f.print()
	line, err := json.Marshal(f)
	if err == nil {
		fmt.Println(string(line))
	}
	return err
}
