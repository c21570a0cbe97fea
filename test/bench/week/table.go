package main

import (
	"fmt"
	"strings"
	"time"

	"llmos/test/bench/stats"
	"llmos/test/bench/week/cluster"
)

func printTable(d cluster.Workload, columns []*column) {
	fmt.Printf("%g days of %d to %d jobs on %d nodes of 8 GPUs, seed %d. The service has one replica for every three nodes. GPUs idle in vain while a job\n"+
		"waits that fits on them and would have ended, by what is known of run times, before a job can start for which they are kept.\n\n",
		d.Days, columns[len(columns)-1].Jobs, columns[0].Jobs, d.Nodes, d.Seed)
	row := func(name string, cell func(*column) string) {
		fmt.Printf("%-52s", name)
		for _, c := range columns {
			fmt.Printf(" %12s", cell(c))
		}
		fmt.Println()
	}
	row("", func(c *column) string {
		return map[bool]string{true: "services", false: "no services"}[c.workload.Services]
	})
	row("", func(c *column) string { return c.name })
	row("GPUs in use, %", func(c *column) string { return fmt.Sprintf("%.1f", 100*c.Busy) })
	idle := func(of func(*column) *cluster.IdleStats) {
		row("  longest, min", func(c *column) string { return minutes(of(c).Longest) })
		row("  times over a minute", func(c *column) string { return fmt.Sprint(of(c).Over) })
		row("  GPU hours lost", func(c *column) string {
			return fmt.Sprintf("%.1f", (time.Duration(of(c).Lost) * time.Millisecond).Hours())
		})
	}
	fmt.Println("GPUs idle in vain")
	idle(func(c *column) *cluster.IdleStats { return &c.Idle })
	fmt.Println("the same in hindsight, by how long the jobs really ran")
	idle(func(c *column) *cluster.IdleStats { return &c.Hindsight })
	fmt.Println("jobs of 1 to 8 whole nodes wait until their first start")
	row("  mean, min", func(c *column) string { return minutes(mean(c.Wide)) })
	row("  9 of 10 at most, min", func(c *column) string { return minutes(stats.Quantile(c.Wide, 0.9)) })
	row("  longest, min", func(c *column) string { return minutes(stats.Quantile(c.Wide, 1)) })
	row("jobs of 3 of 4 nodes wait, or to the end, h", func(c *column) string {
		var waits []string
		for _, w := range c.Huge {
			waits = append(waits, fmt.Sprintf("%.0f", (time.Duration(w)*time.Millisecond).Hours()))
		}
		return strings.Join(waits, ", ")
	})
	row("runs stopped for other jobs", func(c *column) string { return fmt.Sprint(c.Stops) })
	row("service replicas moved", func(c *column) string { return fmt.Sprint(c.Moves) })
}

func minutes(ms int64) string {
	return fmt.Sprintf("%.1f", (time.Duration(ms) * time.Millisecond).Minutes())
}

func mean(v []int64) int64 {
	sum := int64(0)
	for _, x := range v {
		sum += x
	}
	return sum / int64(max(1, len(v)))
}
