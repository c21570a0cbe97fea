// Command images compares how llmos and Docker start a PyTorch image on nodes with limited links.
//
// The command reports missed goals, and fails only if a start fails. Run it as root with `make bench-images`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"text/tabwriter"
	"time"

	"llmos/test/harness/rig/wires"
)

const (
	warmStarts = 40
	timeout    = 30 * time.Minute
)

var (
	bin      = flag.String("bin", "bin", "directory of the built programs")
	images   = flag.String("images", "", "directory that build.sh has filled")
	nodes    = flag.Int("nodes", 8, "number of cold nodes that start at once")
	small    = flag.Bool("small", false, "the nodes that start at once run true in the Debian layer alone")
	train    = flag.Bool("train", false, "instead of the measurements, train in the image and kill a node")
	profiles = flag.String("profiles", "", "directory for CPU profiles of the agents and for their logs")
	isolated = flag.Bool(wires.Flag[1:], false, "internal: the program runs in its own namespaces")

	importTorch = []string{"python", "-c", "import torch"}
)

// results has the measurements of one system.
type results struct {
	first, cold, many, rebuilt, warm sample
	layerSends                       map[string]int
}

func main() {
	flag.Parse()
	run := compare
	if !*isolated {
		run = reexec
	}
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "bench-images:", err)
		os.Exit(1)
	}
}

// reexec runs the program in new namespaces. The PID namespace contains exactly the measured processes.
// Its first process is a shell, which reaps orphans and thereby keeps their CPU time.
func reexec() error {
	self, err := os.Executable()
	if err := errors.Join(err, wires.CheckSupport()); err != nil {
		return err
	}
	// A signal to the process group ends the child. This process then deletes the directory.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt, syscall.SIGTERM)
	dir, err := os.MkdirTemp("", "images-")
	if err != nil {
		return err
	}
	args := []string{"--net", "--mount", "--pid", "--kill-child", "--mount-proc", "bash", "-c", `"$@"; exit`, "bash", self, wires.Flag}
	cmd := exec.Command("unshare", append(args, os.Args[1:]...)...)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir, "LLMOS_NO_ENVIRONMENT=true", "LLMOS_IMPORT_MIRRORS=http://"+registryAddr)
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	err = os.Chmod(dir, 0o755)
	if err == nil {
		err = cmd.Run()
	}
	return errors.Join(err, os.RemoveAll(dir))
}

func compare() error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	// Killed agents leave their files in /dev/shm.
	if err := syscall.Mount("tmpfs", "/dev/shm", "tmpfs", 0, ""); err != nil {
		return err
	}
	t, err := startTestbed(ctx)
	if err != nil {
		return err
	}
	if *train {
		return trainAndKillNode(ctx)
	}
	llmos, err := measureLLMOS(ctx, t)
	if err != nil {
		return err
	}
	docker, err := measureDocker(ctx, t)
	if err != nil {
		return err
	}
	return report(t, llmos, docker)
}

// workloadOfMany returns the image and the command of the nodes that start at once.
func workloadOfMany() (image string, command []string) {
	if *small {
		return baseImage, []string{"true"}
	}
	return firstImage, importTorch
}

func report(t *testbed, llmos, docker results) error {
	wall := func(s sample) float64 { return s.wall.Seconds() }
	cpu := func(s sample) float64 { return s.cpu.Seconds() }
	received := func(s sample) float64 { return float64(slices.Max(s.received)) }
	rows := []struct {
		name, metric  string
		value         func(sample) float64
		goal          float64
		llmos, docker sample
	}{
		{"first start", "wall time", wall, 1, llmos.first, docker.first},
		{"later cold node", "wall time", wall, 0.6, llmos.cold, docker.cold},
		{fmt.Sprintf("%d cold nodes", *nodes), "wall time", wall, 0.5, llmos.many, docker.many},
		{"rebuilt image", "bytes", received, 0.05, llmos.rebuilt, docker.rebuilt},
		{"warm start", "CPU time", cpu, 0.2, llmos.warm, docker.warm},
	}
	lines := []string{"", "CASE\tMETRIC\tLLMOS/DOCKER\tGOAL\tMET"}
	for _, row := range rows {
		ratio := row.value(row.llmos) / row.value(row.docker)
		lines = append(lines, fmt.Sprintf("%s\t%s\t%.3f\t%v\t%t", row.name, row.metric, ratio, row.goal, ratio <= row.goal))
	}
	lines = append(lines, "", "LAYER\tBYTES\tSENT TO LLMOS\tSENT TO DOCKER\tMET")
	for _, l := range t.layers {
		sends := llmos.layerSends[l.name]
		lines = append(lines, fmt.Sprintf("%s\t%d\t%d\t%d\t%t", l.name, l.size, sends, docker.layerSends[l.name], sends == 1))
	}
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	for _, line := range lines {
		if _, err := fmt.Fprintln(w, line); err != nil {
			return err
		}
	}
	return w.Flush()
}

// runCommand runs a command. An error includes the command's output.
func runCommand(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", cmd, err, out)
	}
	return nil
}
