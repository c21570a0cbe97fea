// Command datapath measures the network bytes and the disk space that the checkpoints of a sharded
// job cost on each node. It exits with an error if a measurement misses its limit. It creates network
// namespaces, so it needs root. Run it with `make bench-datapath`.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"

	"llmos/test/harness/rig/wires"
)

// maxDiskGrowth allows for logs, and for the indexes and manifests of more ranks.
const maxDiskGrowth = 1.05

func main() {
	bin := flag.String("bin", "bin", "directory of the built programs")
	nodes := flag.String("nodes", "2,4,8", "even numbers of nodes, separated by commas")
	mib := flag.Int64("mib", 32, "size of a shard in MiB")
	isolated := flag.Bool("isolated", false, "set by the program itself inside its namespaces")
	flag.Parse()
	err := wires.CheckSupport()
	if err == nil && !*isolated {
		os.Exit(wires.Reexec())
	}
	if err == nil {
		err = run(*bin, *nodes, *mib<<20)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "datapath:", err)
		os.Exit(1)
	}
}

func run(bin, nodeList string, shardBytes int64) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	counts, err := parseNodeCounts(nodeList)
	if err != nil {
		return err
	}
	if shardBytes <= 0 {
		return errors.New("-mib must be positive")
	}
	hosts, err := createHosts(slices.Max(counts))
	if err != nil {
		return err
	}
	var columns [][]result
	for _, nodes := range counts {
		fmt.Fprintf(os.Stderr, "Measuring %d nodes\n", nodes)
		c, err := startCluster(ctx, bin, hosts[:hostCount(nodes)], shardBytes)
		if err != nil {
			return err
		}
		err = c.measure(ctx, nodes)
		c.close()
		if err != nil {
			return fmt.Errorf("%d nodes: %w", nodes, err)
		}
		columns = append(columns, c.results)
	}
	fmt.Printf("Shards of %d MiB. Restarts and disk use show the node with the highest value.\n", shardBytes>>20)
	return errors.Join(printTable(counts, columns), checkLimits(counts, columns))
}

func parseNodeCounts(list string) (counts []int, err error) {
	for field := range strings.SplitSeq(list, ",") {
		n, err := strconv.Atoi(field)
		if err != nil || n < 2 || n%2 != 0 {
			return nil, fmt.Errorf("-nodes: %q is not a positive even number", field)
		}
		counts = append(counts, n)
	}
	slices.Sort(counts)
	return slices.Compact(counts), nil
}

// printTable prints one column of results for each node count.
func printTable(counts []int, columns [][]result) error {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	for _, nodes := range counts {
		fmt.Fprintf(table, "\t%d nodes", nodes)
	}
	fmt.Fprintln(table, "\tlimit")
	for row, first := range columns[0] {
		fmt.Fprint(table, first.name)
		for _, column := range columns {
			fmt.Fprintf(table, "\t%.3f", column[row].value)
		}
		switch {
		case first.limit > 0:
			fmt.Fprintf(table, "\t%g\n", first.limit)
		case first.isDiskUse:
			fmt.Fprintln(table, "\tno growth")
		default:
			fmt.Fprintln(table, "\t")
		}
	}
	return table.Flush()
}

// checkLimits returns an error for each result that misses its limit.
func checkLimits(counts []int, columns [][]result) error {
	var misses []error
	for row := range columns[0] {
		lowest := math.Inf(1) // the lowest disk use with fewer nodes
		for i, column := range columns {
			r := column[row]
			limit := r.limit
			if r.isDiskUse && r.ranks > 1 { // the node of a single rank stores no second copies
				limit = lowest*maxDiskGrowth + r.saveMiB
				lowest = min(lowest, r.value)
			}
			if limit > 0 && r.value > limit {
				misses = append(misses, fmt.Errorf("%d nodes: %s is %.3f, above the limit of %.3f", counts[i], r.name, r.value, limit))
			}
		}
	}
	return errors.Join(misses...)
}
