// Command saves measures what one checkpoint costs in a directory that holds many older saves. It
// reports the bytes that the agents read and the bytes that cross the loopback interface, so it
// needs a network namespace of its own. Run it with `make bench-saves`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	olderSaves  = 20
	saveBytes   = 32 << 20
	saveTimeout = time.Minute
	jobName     = "saves"
)

// script writes a save of random data for each step that it reads from a named pipe.
const script = `mkdir -p out; while read -r step <"$0"; do
  mkdir out/.tmp && head -c "$1" /dev/urandom >out/.tmp/model.dat && mv out/.tmp "out/step-$step"
done`

// counters holds numbers of bytes.
type counters struct {
	savingNodeRead, otherNodeRead, sent int64
}

func main() {
	bin := flag.String("bin", "bin", "directory of the built programs")
	flag.Parse()
	if err := run(*bin); err != nil {
		fmt.Fprintln(os.Stderr, "saves:", err)
		os.Exit(1)
	}
}

func run(bin string) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	fmt.Printf("A save of %d MiB after %d older saves, in multiples of its size:\n", saveBytes>>20, olderSaves)
	fmt.Println("copies  read by the saving node  read by the other node  sent")
	for _, copies := range []int{1, 2} {
		cost, err := measure(ctx, bin, copies)
		if err != nil {
			return err
		}
		fmt.Printf("%6d  %23.2f  %22.2f  %4.2f\n", copies, float64(cost.savingNodeRead)/saveBytes, float64(cost.otherNodeRead)/saveBytes, float64(cost.sent)/saveBytes)
	}
	return nil
}

// measure returns the cost of the last save of a job on a new cluster.
func measure(ctx context.Context, bin string, copies int) (cost counters, err error) {
	c, end, err := rig.StartTemp(ctx, bin, rig.Config{Servers: 1, Agents: 2, NoSharedDir: true})
	if err != nil {
		return cost, err
	}
	defer end()
	api, err := c.Client()
	if err != nil {
		return cost, err
	}
	defer api.Close()
	pipe := filepath.Join(c.Dir, "steps")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		return cost, err
	}
	steps, err := os.OpenFile(pipe, os.O_RDWR, 0)
	if err != nil {
		return cost, err
	}
	defer steps.Close()
	role := &pb.RoleSpec{Name: "worker", Count: 1, Command: []string{"sh", "-c", script, pipe, strconv.Itoa(saveBytes)}}
	spec := &pb.JobSpec{Name: jobName, Kind: pb.JobKind_JOB_KIND_BATCH, Roles: []*pb.RoleSpec{role},
		Checkpoint: &pb.CheckpointSpec{Path: "out", Keep: olderSaves + 1, Copies: int32(copies)}}
	if _, err := api.SubmitJob(ctx, &pb.SubmitJobRequest{RequestId: jobName, Spec: spec}); err != nil {
		return cost, err
	}
	var before counters
	for step := int64(1); step <= olderSaves+1; step++ {
		if before, err = readCounters(c); err != nil {
			return cost, err
		}
		if _, err := fmt.Fprintln(steps, step); err != nil {
			return cost, err
		}
		if err := waitForCopies(ctx, api, step, copies); err != nil {
			return cost, fmt.Errorf("step %d: %w", step, err)
		}
	}
	after, err := readCounters(c)
	return counters{after.savingNodeRead - before.savingNodeRead, after.otherNodeRead - before.otherNodeRead, after.sent - before.sent}, err
}

func waitForCopies(ctx context.Context, api *client.Client, step int64, copies int) error {
	ctx, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		list, err := api.ListCheckpoints(ctx, &pb.ListCheckpointsRequest{JobId: jobName})
		if err != nil {
			return wait.Permanent(err)
		}
		if !slices.ContainsFunc(list.Checkpoints, func(v *pb.CheckpointView) bool { return v.Step == step && len(v.NodeNames) >= copies }) {
			return fmt.Errorf("the checkpoint has fewer than %d copies", copies)
		}
		return nil
	})
}

// readCounters reads the kernel's counters. Reads from files and from sockets both count.
func readCounters(c *rig.Cluster) (now counters, err error) {
	for _, agent := range c.Agents {
		read, err := numberAfter(fmt.Sprintf("/proc/%d/io", agent.Pid()), "rchar:")
		if err != nil {
			return now, err
		}
		if agent.HasTask(jobName + "-1.e1.r0") {
			now.savingNodeRead = read
		} else {
			now.otherNodeRead = read
		}
	}
	now.sent, err = numberAfter("/proc/self/net/dev", "lo:")
	return now, err
}

func numberAfter(file, label string) (int64, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(text), label)
	fields := strings.Fields(rest)
	if len(fields) == 0 {
		return 0, errors.New(file + " lacks " + label)
	}
	return strconv.ParseInt(fields[0], 10, 64)
}
