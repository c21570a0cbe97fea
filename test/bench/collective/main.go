// Command collective compares the llmos all-reduce with Gloo and Open MPI. llmos and Gloo alternate
// on the same vector in the same processes, and Open MPI runs in separate processes. The ranks
// either share one host or have one host each, connected by rate-limited links.
//
// The command prints a table while it runs, and then JSON nested by link, rank count and size.
// Speedups are relative to Gloo's median. There is no pass or fail threshold. Run the command with
// `make bench-collective`. It needs PyTorch and root, and for Open MPI also mpi4py and mpirun.
package main

import (
	"bytes"
	"context"
	_ "embed" // for go:embed
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/harness/rig/wires"
)

//go:embed rank.py
var rankProgram string

const maxHosts = 8

type options struct {
	bin, python, links, ranks, sizes, out string
	rounds                                int
	isolated                              bool
}

func main() {
	var o options
	flag.StringVar(&o.bin, "bin", "bin", "folder of the built programs")
	flag.StringVar(&o.python, "python", "/usr/bin/python3", "a Python that has torch")
	flag.StringVar(&o.links, "links", "host,1000,100", "host: shared memory; a number: Mbit/s between hosts of one rank each")
	flag.StringVar(&o.ranks, "ranks", "2,4,8", "numbers of ranks")
	flag.StringVar(&o.sizes, "sizes", "4K,32M,256M", "vectors in bytes; at most 100 Mbit/s the largest is 32M")
	flag.StringVar(&o.out, "out", "", "file for the JSON")
	flag.IntVar(&o.rounds, "rounds", 5, "rounds of which the median counts")
	flag.BoolVar(&o.isolated, strings.TrimPrefix(wires.Flag, "-"), false, "set by the program itself")
	flag.Parse()
	if !o.isolated {
		if err := wires.CheckSupport(); err != nil {
			fmt.Fprintln(os.Stderr, "bench-collective:", err)
			os.Exit(1)
		}
		os.Exit(wires.Reexec())
	}
	if err := run(o); err != nil {
		fmt.Fprintln(os.Stderr, "bench-collective:", err)
		os.Exit(1)
	}
}

// result holds one case's median time for each method, and each method's speedup over Gloo.
type result struct {
	Seconds  map[string]float64 `json:"seconds"`
	Times    map[string]float64 `json:"times_gloo"`
	BitEqual bool               `json:"exact_is_bit_equal"`
}

func run(o options) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	hosts := make([]wires.Host, maxHosts)
	for i := range hosts {
		hosts[i] = wires.Host{Name: fmt.Sprintf("rank%d", i), IP: fmt.Sprintf("10.77.0.%d", i+2)}
	}
	net, err := wires.New(hosts)
	if err != nil {
		return err
	}
	all := map[string]map[string]map[string]result{}
	for _, link := range strings.Split(o.links, ",") {
		mbit, _ := strconv.Atoi(link)
		for _, h := range hosts {
			if err := net.SetRate(h.Name, mbit); err != nil {
				return err
			}
		}
		all[link] = map[string]map[string]result{}
		for _, ranks := range strings.Split(o.ranks, ",") {
			all[link][ranks] = map[string]result{}
			for _, size := range strings.Split(o.sizes, ",") {
				ways := methodsFor(mbit, size)
				if ways == nil {
					continue
				}
				r, err := measure(ctx, o, hosts, mbit, ranks, size, ways)
				if err != nil {
					return fmt.Errorf("%s, %s ranks, %s: %w", link, ranks, size, err)
				}
				all[link][ranks][size] = r
				printResult(link, ranks, size, ways, r)
			}
		}
	}
	text, err := json.MarshalIndent(all, "", "  ")
	if err != nil {
		return err
	}
	if o.out != "" {
		return os.WriteFile(o.out, append(text, '\n'), 0o644)
	}
	fmt.Println(string(text))
	return nil
}

// methodsFor returns the methods to compare for a link rate and size, or nil to skip the case. A
// single host uses no codec, and only slow links use top-k.
func methodsFor(mbit int, size string) []string {
	switch {
	case mbit == 0:
		return []string{"gloo", "none", "copied"}
	case size == "4K":
		return []string{"gloo", "none"}
	case mbit <= 100 && size == "256M":
		return nil
	case mbit <= 100:
		return []string{"gloo", "int8", "topk"}
	}
	return []string{"gloo", "none", "bf16", "int8"}
}

func printResult(link, ranks, size string, ways []string, r result) {
	fmt.Printf("%-5s %2s ranks %5s  bit-equal %-5v", link, ranks, size, r.BitEqual)
	for _, way := range ways {
		fmt.Printf("  %s %.3f ms", way, 1000*r.Seconds[way])
		if way != "gloo" {
			fmt.Printf(" (%.2fx)", r.Times[way])
		}
	}
	if s, there := r.Seconds["openmpi"]; there {
		fmt.Printf("  openmpi %.3f ms (%.2fx)", 1000*s, r.Times["openmpi"])
	}
	fmt.Println()
}

// measure runs one case with real processes and returns the medians.
func measure(ctx context.Context, o options, hosts []wires.Host, mbit int, ranks, size string, ways []string) (result, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	world, err := strconv.Atoi(ranks)
	if err != nil || world < 2 || world > maxHosts {
		return result{}, fmt.Errorf("%q ranks, want 2 to %d", ranks, maxHosts)
	}
	number, err := parseSize(size)
	if err != nil {
		return result{}, err
	}
	var first bytes.Buffer
	errs := make(chan error, world)
	for rank := range world {
		host := hosts[0]
		if mbit > 0 {
			host = hosts[rank]
		}
		args := append(wires.CommandPrefix(host.Name), o.python, "-c", rankProgram, strconv.Itoa(number), strconv.Itoa(o.rounds), strings.Join(ways, ","))
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Env = append(os.Environ(), rankEnv(o, rank, world, hosts[0].IP)...)
		cmd.Stderr = os.Stderr
		if rank == 0 {
			cmd.Stdout = &first
		}
		go func() {
			err := cmd.Run()
			if err != nil {
				cancel() // the other ranks would wait for the failed rank
			}
			errs <- err
		}()
	}
	for range world {
		if e := <-errs; e != nil && err == nil {
			err = e
		}
	}
	if err != nil {
		return result{}, err
	}
	r, err := parseResult(first.Bytes())
	if err != nil {
		return r, err
	}
	used := hosts[:1]
	if mbit > 0 {
		used = hosts[:world]
	}
	other, err := measureOpenMPI(ctx, o, used, world, number)
	for way, seconds := range other {
		r.Seconds[way], r.Times[way] = seconds, r.Seconds["gloo"]/seconds
	}
	return r, err
}

func rankEnv(o options, rank, world int, master string) []string {
	bin, _ := filepath.Abs(o.bin)
	source, _ := filepath.Abs("agent/sdk/python/src")
	return []string{fmt.Sprintf("RANK=%d", rank), fmt.Sprintf("WORLD_SIZE=%d", world), "MASTER_ADDR=" + master, "MASTER_PORT=29500",
		"GLOO_SOCKET_IFNAME=eth0", "LLMOS_PROGRAM=" + filepath.Join(bin, "llmos"), "PYTHONPATH=" + source, "PYTHONDONTWRITEBYTECODE=1"}
}

// parseResult parses the timings that rank 0 printed.
func parseResult(text []byte) (result, error) {
	var told struct {
		Seconds  map[string][]float64 `json:"seconds"`
		BitEqual bool                 `json:"bit_equal"`
	}
	if err := json.Unmarshal(text, &told); err != nil {
		return result{}, fmt.Errorf("what rank 0 said: %w: %.200s", err, text)
	}
	r := result{Seconds: map[string]float64{}, Times: map[string]float64{}, BitEqual: told.BitEqual}
	for way, seconds := range told.Seconds {
		r.Seconds[way] = stats.Median(seconds)
	}
	for way, seconds := range r.Seconds {
		if way != "gloo" {
			r.Times[way] = r.Seconds["gloo"] / seconds
		}
	}
	return r, nil
}

// parseSize parses a size such as 32M into bytes.
func parseSize(text string) (int, error) {
	shift := map[byte]int{'K': 10, 'M': 20}[text[len(text)-1]]
	n, err := strconv.Atoi(strings.TrimRight(text, "KM"))
	if err != nil || n < 1 {
		return 0, fmt.Errorf("size %q, want a number with K or M", text)
	}
	return n << shift, nil
}
