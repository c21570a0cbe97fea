// Command follow measures how fast the weights of a training job reach the replicas of a service, beside a
// full copy and XOR with zstd. It creates network namespaces, so it needs root.
// Run it with `make bench-weights`.
package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/bench/weights"
	"llmos/test/harness/rig/wires"
)

const (
	replicas = 2
	numFiles = 4
)

// The methods that the benchmark compares.
const (
	methodLLMOS = iota
	methodXOR
	methodFull
	numMethods
)

var methodNames = [numMethods]string{"llmos", "XOR and zstd", "full copy"}

// model holds the files of one version.
type model [numFiles][]byte

func fileName(i int) string { return fmt.Sprintf("model-%05d-of-%05d.safetensors", i+1, numFiles) }

// cost is what one version costs, from the end of the save until the last replica has read the version.
type cost struct {
	bytes     int64 // for each replica
	cpu, wall time.Duration
}

func main() {
	bin := flag.String("bin", "bin", "directory of the built programs")
	mib := flag.Int("mib", 1024, "size of the weights in MiB")
	runs := flag.Int("runs", 3, "updates for each share of changed values")
	busy := flag.Int("busy", 0, "number of processes that keep the CPUs busy; only the bytes are judged if positive")
	engine := flag.Bool("engine", false, "run as a replica")
	isolated := flag.Bool("isolated", false, "set by the program itself inside its namespaces")
	flag.Parse()
	err := wires.CheckSupport()
	switch {
	case *engine:
		err = runEngine()
	case err == nil && !*isolated:
		os.Exit(wires.Reexec())
	case err == nil:
		err = run(*bin, *mib<<20, *runs, *busy)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "follow:", err)
		os.Exit(1)
	}
}

func run(bin string, size, runs, busy int) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	b := &benchmark{valueBytes: size / numFiles}
	for i := range b.model {
		b.model[i] = weights.BF16(b.valueBytes, uint64(i))
		// Each tensor needs its own name.
		at := bytes.Index(b.model[i], []byte("weight"))
		copy(b.model[i][at:], fmt.Sprintf("layer%d", i))
	}
	var err error
	b.cluster, err = startCluster(ctx, bin, b.model)
	if err != nil {
		return err
	}
	defer b.close()
	for range busy {
		loop := exec.Command("sh", "-c", "while :; do :; done")
		if err := loop.Start(); err != nil {
			return err
		}
		defer func() {
			_ = loop.Process.Kill()
			_ = loop.Wait()
		}()
	}
	fmt.Printf("%d MiB of bf16 in %d files in %s, %d replicas, each behind a link of 1 Gbit/s\n", size>>20, numFiles, os.TempDir(), replicas)
	// A node receives two versions before it has retired files to reuse.
	rows := []*row{
		{label: "1.0%, first", share: 0.01, runs: 1, rivals: []int{methodFull}},
		{label: "1.0%, second", share: 0.01, runs: 1, rivals: []int{methodFull}},
	}
	for _, share := range []float64{0.005, 0.01, 0.03} {
		label := fmt.Sprintf("%.1f%%", 100*share)
		rows = append(rows, &row{label: label, share: share, runs: runs, rivals: []int{methodXOR, methodFull}, isSteady: true})
	}
	fmt.Println("changed       method          MB per replica  CPU s  save to last replica, s")
	// Each method sends all its versions in a row, so that it finds the page cache as it has left it.
	for method := range numMethods {
		for _, r := range rows {
			if err := b.measureRow(ctx, method, r); err != nil {
				return err
			}
		}
	}
	for _, r := range rows {
		if err := r.check(busy == 0); err != nil {
			return fmt.Errorf("%s: %w", r.label, err)
		}
	}
	return nil
}

// row holds the measurements for one share of changed values.
type row struct {
	label  string
	share  float64
	runs   int
	rivals []int // the methods that should be slower than llmos
	// isSteady is false for the updates that write new files, whose time depends on how fast the host provides new pages.
	isSteady bool
	costs    [numMethods][]cost
}

// check returns an error for a regression, and prints the missed targets.
func (r *row) check(judgesTime bool) error {
	for i, own := range r.costs[methodLLMOS] {
		if xor := r.costs[methodXOR][i]; own.bytes >= xor.bytes {
			return fmt.Errorf("llmos sent %d bytes, and XOR with zstd only %d", own.bytes, xor.bytes)
		}
	}
	wall := func(method int) time.Duration { return medianCost(r.costs[method]).wall }
	for _, rival := range r.rivals {
		switch {
		case !judgesTime || wall(methodLLMOS) < wall(rival):
		case rival == methodFull && r.isSteady:
			return errors.New("llmos was not faster than a full copy")
		default:
			fmt.Printf("missed target: %s: llmos was not faster than the method %q\n", r.label, methodNames[rival])
		}
	}
	return nil
}

// benchmark sends successive versions of a model to the replicas.
type benchmark struct {
	*cluster
	model, previous model
	valueBytes      int // size of the tensor at the end of each file
	version         int
}

// measureRow adds the costs of a method to r, and prints their median.
func (b *benchmark) measureRow(ctx context.Context, method int, r *row) error {
	for range r.runs {
		c, err := b.update(ctx, method, r.share)
		if err != nil {
			return err
		}
		r.costs[method] = append(r.costs[method], c)
	}
	c := medianCost(r.costs[method])
	fmt.Printf("%-12s  %-14s  %14.1f  %5.1f  %23.1f\n", r.label, methodNames[method], float64(c.bytes)/1e6, c.cpu.Seconds(), c.wall.Seconds())
	return nil
}

func medianCost(costs []cost) cost {
	var sizes []int64
	var cpu, wall []time.Duration
	for _, c := range costs {
		sizes = append(sizes, c.bytes)
		cpu = append(cpu, c.cpu)
		wall = append(wall, c.wall)
	}
	return cost{bytes: stats.Median(sizes), cpu: stats.Median(cpu), wall: stats.Median(wall)}
}

// update creates the next version and sends it with a method.
func (b *benchmark) update(ctx context.Context, method int, share float64) (cost, error) {
	b.version++
	for i, file := range b.model {
		b.previous[i] = append(b.previous[i][:0], file...)
		change(file[len(file)-b.valueBytes:], share, uint64(b.version*numFiles+i))
	}
	switch method {
	case methodFull:
		return measureBaseline(ctx, b.addrs, "/full", func(i int) ([]byte, error) { return b.model[i], nil })
	case methodXOR:
		return measureBaseline(ctx, b.addrs, "/xor", func(i int) ([]byte, error) { return encodeXOR(b.previous[i], b.model[i]) })
	}
	return b.measure(ctx, b.version, b.model)
}

// maxControlBytes allows for heartbeats and reports.
const maxControlBytes = 64 << 10

// change moves a share of the bf16 values to a neighboring value, as a small training step does.
func change(values []byte, share float64, seed uint64) {
	r := rand.New(rand.NewPCG(2, seed))
	for range int(share * float64(len(values)/2)) {
		at := 2 * r.IntN(len(values)/2)
		binary.LittleEndian.PutUint16(values[at:], binary.LittleEndian.Uint16(values[at:])+uint16(2*r.IntN(2)-1))
	}
}
