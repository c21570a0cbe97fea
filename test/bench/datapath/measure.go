package main

import (
	"context"
	"slices"
)

const (
	maxCopyCost        = 1.1  // network bytes for each new byte
	maxSameNodeRestart = 0.05 // bytes that a node receives for each byte that its rank reads
	maxNewNodeRestart  = 1.5

	// turnover is the number of saves after which no retained checkpoint has a file of an earlier save. The
	// script keeps three saves, and llmos keeps three versions of the directory.
	turnover    = 5
	steadySaves = 2
)

// result is one cell of the table.
type result struct {
	name      string
	value     float64
	limit     float64 // 0 if the value has no fixed limit
	isDiskUse bool    // the value must not grow with the node count
	ranks     int     // set with isDiskUse
	saveMiB   float64 // set with isDiskUse: one save of a rank, by which the value varies between runs
}

// measure runs a job on the first agents. Two more jobs then resume its checkpoint, each on agents that have
// none of the data. The first agents keep both copies, so those restarts cause no new second copies.
func (c *cluster) measure(ctx context.Context, nodes int) error {
	first := &job{c: c, name: "first", ranks: nodes, shards: 1}
	err := runSteps(ctx,
		c.unmeasured(first.start),
		c.unmeasured(first.saveTimes(turnover)),
		first.measureSaves("steady state: second copy", steadySaves, maxCopyCost),
		first.measureDisk("steady state: disk"),
		first.measureLoad("same nodes: restart", first.restart, maxSameNodeRestart),
		first.measureDisk("same nodes: disk after the restart"),
		first.measureSaves("same nodes: first save", 1, maxCopyCost),
		first.measureSaves("same nodes: later saves", turnover-1, maxCopyCost),
		first.measureDisk("same nodes: disk after the later saves"),
		c.unmeasured(first.stop),
	)
	if err != nil {
		return err
	}
	for _, j := range []*job{
		{c: c, name: "new-nodes", firstNode: nodes, ranks: nodes, shards: 1, resume: first.name, step: first.step},
		{c: c, name: "half-the-ranks", firstNode: 2 * nodes, ranks: nodes / 2, shards: 2, resume: first.name, step: first.step},
	} {
		err := runSteps(ctx,
			j.measureLoad(j.name+": restart", j.start, maxNewNodeRestart),
			j.measureReadRate(j.name+": read rate of the slowest rank"),
			j.measureDisk(j.name+": disk after the restart"),
			j.measureSaves(j.name+": first save", 1, 0),
			j.measureDisk(j.name+": disk after the first save"),
			j.measureSaves(j.name+": later saves", turnover-1, maxCopyCost),
			j.measureDisk(j.name+": disk after the later saves"),
			c.unmeasured(j.stop),
		)
		if err != nil {
			return err
		}
	}
	return nil
}

type step = func(context.Context) error

func runSteps(ctx context.Context, steps ...step) error {
	for _, run := range steps {
		if err := run(ctx); err != nil {
			return err
		}
	}
	return nil
}

// unmeasured runs action, and keeps its traffic out of the next measurement.
func (c *cluster) unmeasured(action step) step {
	return func(ctx context.Context) error {
		_, err := c.traffic(ctx, action)
		return err
	}
}

// measureSaves records the bytes that all agents receive for each new byte.
func (j *job) measureSaves(name string, saves int, limit float64) step {
	return func(ctx context.Context) error {
		received, err := j.c.traffic(ctx, j.saveTimes(saves))
		if err != nil {
			return err
		}
		var total int64
		for _, n := range received {
			total += n
		}
		newBytes := int64(saves*j.ranks) * j.rankBytes()
		j.c.results = append(j.c.results, result{name: name + ", received/new", value: float64(total) / float64(newBytes), limit: limit})
		return nil
	}
}

// measureLoad records the most bytes that any agent receives for each byte that a rank reads.
func (j *job) measureLoad(name string, load step, limit float64) step {
	return func(ctx context.Context) error {
		received, err := j.c.traffic(ctx, load)
		if err != nil {
			return err
		}
		value := float64(slices.Max(received)) / float64(j.rankBytes())
		j.c.results = append(j.c.results, result{name: name + ", received/read", value: value, limit: limit})
		return nil
	}
}

func (j *job) measureReadRate(name string) step {
	return func(context.Context) error {
		rate := float64(j.rankBytes()) / (1 << 20) / j.loadTime.Seconds()
		j.c.results = append(j.c.results, result{name: name + ", MiB/s", value: rate})
		return nil
	}
}

// measureDisk records the highest disk use among the job's nodes.
func (j *job) measureDisk(name string) step {
	return func(context.Context) error {
		var highest int64
		for _, agent := range j.c.Agents[j.firstNode:][:j.ranks] {
			used, err := j.c.diskUse(agent)
			if err != nil {
				return err
			}
			highest = max(highest, used)
		}
		r := result{name: name + ", MiB", value: float64(highest) / (1 << 20), isDiskUse: true, ranks: j.ranks, saveMiB: float64(j.rankBytes()) / (1 << 20)}
		j.c.results = append(j.c.results, r)
		return nil
	}
}
