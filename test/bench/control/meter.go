package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"llmos/proto/client"
	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/stats"
	"llmos/test/bench/trivial"
	"llmos/test/harness/rig"
)

const (
	pollInterval = 5 * time.Millisecond
	roundTimeout = 3 * time.Minute
	ticksPerS    = 100
	warmupJobs   = 3 // initial jobs of a series that are not measured
)

// meter runs the measurements on one cluster.
type meter struct {
	ctx     context.Context
	o       options
	cluster *rig.Cluster
	client  *client.Client
	stamp   string
	dir     string
}

func newMeter(ctx context.Context, o options, c *rig.Cluster, stamp, dir string) (*meter, error) {
	cl, err := c.Client()
	return &meter{ctx: ctx, o: o, cluster: c, client: cl, stamp: stamp, dir: dir}, err
}

// measureIdle measures the memory and CPU usage of an idle cluster.
func (m *meter) measureIdle(f *results) error {
	all := append(append([]*rig.Process{}, m.cluster.Servers...), m.cluster.Agents...)
	before := make([]int64, len(all))
	for i, p := range all {
		before[i] = p.CPUTicks()
	}
	timer := time.NewTimer(m.o.idle)
	select {
	case <-m.ctx.Done():
		return m.ctx.Err()
	case <-timer.C:
	}
	rss, cpu := map[string][]float64{}, map[string][]float64{}
	for i, p := range all {
		rss[p.Kind] = append(rss[p.Kind], float64(p.MemoryRSS())/(1<<20))
		cpu[p.Kind] = append(cpu[p.Kind], float64(p.CPUTicks()-before[i])/ticksPerS/m.o.idle.Seconds()*100)
	}
	for _, kind := range []string{"server", "agent"} {
		printStat("idle "+kind+" resident memory", "MiB", rss[kind])
		printStat("idle "+kind+" processor, of one core", "%", cpu[kind])
	}
	f.ServerRSS, f.AgentRSS = stats.Median(rss["server"]), stats.Median(rss["agent"])
	f.ServerIdleCPU, f.AgentIdleCPU = stats.Median(cpu["server"]), stats.Median(cpu["agent"])
	return nil
}

// measureStarts submits one job at a time and measures the delay until the task starts. It runs two
// series: one that submits while the previous job is still finishing, and one that waits until the
// cluster is idle.
func (m *meter) measureStarts(f *results) error {
	file := filepath.Join(m.dir, "starts")
	before := clusterCPU(m.cluster)
	acks, latencies, err := m.runSeries(file, func(string) error { return nil })
	if err != nil {
		return err
	}
	cost := clusterCPU(m.cluster).since(before)
	_, quiet, err := m.runSeries(file, m.waitForSuccess)
	if err != nil {
		return err
	}
	bare, err := m.measureBareStarts(file)
	if err != nil {
		return err
	}
	printStat("one at a time: submit acknowledged", "ms", acks)
	printStat("one at a time: submit to first instruction", "ms", latencies)
	printStat("one at a time: processor for each", "ms", []float64{float64(cost.servers+cost.agents+cost.shims) * 1000 / ticksPerS / float64(m.o.starts+warmupJobs)})
	printStat("each after the last has ended: to the same", "ms", quiet)
	printStat("forked alone, to its first instruction", "ms", bare)
	f.StartP50, f.StartP99 = stats.Median(latencies), stats.Quantile(latencies, 0.99)
	f.QuietP50, f.QuietP99 = stats.Median(quiet), stats.Quantile(quiet, 0.99)
	f.AloneSubmitP50, f.AloneSubmitP99 = stats.Median(acks), stats.Quantile(acks, 0.99)
	return nil
}

// runSeries submits jobs one at a time. Each submission waits until the previous job has started
// and between has returned. runSeries returns the milliseconds until each job was acknowledged and
// until its task started.
func (m *meter) runSeries(file string, between func(job string) error) (acks, latencies []float64, err error) {
	for range m.o.starts + warmupJobs {
		began := time.Now()
		id, err := trivial.Submit(m.ctx, m.client, m.stamp, file)
		if err != nil {
			return nil, nil, err
		}
		acks = append(acks, float64(time.Since(began).Microseconds())/1000)
		at, err := m.waitForStamp(file, id)
		if err == nil {
			err = between(id)
		}
		if err != nil {
			return nil, nil, err
		}
		latencies = append(latencies, float64(at-began.UnixNano())/1e6)
	}
	return acks[warmupJobs:], latencies[warmupJobs:], nil
}

// waitForSuccess waits until the job has succeeded, plus one poll interval for the node to clean
// up.
func (m *meter) waitForSuccess(job string) error {
	ctx, cancel := context.WithTimeout(m.ctx, roundTimeout)
	defer cancel()
	for {
		view, err := m.client.GetJob(ctx, &pb.GetJobRequest{JobId: job})
		if err != nil {
			return err
		}
		<-time.After(pollInterval)
		if view.GetJob().GetState() == pb.JobState_JOB_STATE_SUCCEEDED {
			return nil
		}
	}
}

// waitForStamp polls file until it contains the job's line, and returns the timestamp in
// nanoseconds.
func (m *meter) waitForStamp(file, job string) (int64, error) {
	deadline := time.Now().Add(roundTimeout)
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for time.Now().Before(deadline) {
		lines, err := readStamps(file)
		if err != nil {
			return 0, err
		}
		if at, ok := lines[job]; ok {
			return at, nil
		}
		select {
		case <-m.ctx.Done():
			return 0, m.ctx.Err()
		case <-tick.C:
		}
	}
	return 0, fmt.Errorf("job %s did not run within %v", job, roundTimeout)
}

func readStamps(file string) (map[string]int64, error) {
	out := map[string]int64{}
	f, err := os.Open(file)
	if os.IsNotExist(err) {
		return out, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	for scanner := bufio.NewScanner(f); scanner.Scan(); {
		job, at, ok := strings.Cut(scanner.Text(), " ")
		ns, err := strconv.ParseInt(at, 10, 64)
		if ok && err == nil {
			out[job] = ns
		}
	}
	return out, nil
}

// measureThroughput submits many jobs over several connections and waits for all of them to
// complete.
func (m *meter) measureThroughput(f *results) error {
	var rates, jobRates, latencies, servers, agents, shims []float64
	for round := range m.o.rounds {
		before := clusterCPU(m.cluster)
		rate, jobRate, lat, err := m.round(filepath.Join(m.dir, fmt.Sprintf("round%d", round)))
		if err != nil {
			return fmt.Errorf("round %d: %w", round+1, err)
		}
		cost := clusterCPU(m.cluster).since(before)
		perJob := 1000 / ticksPerS / float64(m.o.jobs)
		servers, agents, shims = append(servers, float64(cost.servers)*perJob), append(agents, float64(cost.agents)*perJob), append(shims, float64(cost.shims)*perJob)
		rates, jobRates, latencies = append(rates, rate), append(jobRates, jobRate), append(latencies, lat...)
	}
	printStat("submits acknowledged", "/s", rates)
	printStat("latency of these submits", "ms", latencies)
	printStat("trivial jobs, first submit to all complete", "/s", jobRates)
	printStat("processor for each, three servers", "ms", servers)
	printStat("processor for each, agents", "ms", agents)
	printStat("processor for each, shims with their tasks", "ms", shims)
	f.SubmitsPerS, f.JobsPerS = stats.Median(rates), stats.Median(jobRates)
	f.SubmitP50, f.SubmitP99 = stats.Median(latencies), stats.Quantile(latencies, 0.99)
	return nil
}

func (m *meter) round(file string) (rate, jobRate float64, latencies []float64, err error) {
	ctx, cancel := context.WithTimeout(m.ctx, roundTimeout)
	defer cancel()
	began := time.Now()
	took, err := trivial.SubmitMany(ctx, m.cluster, m.o.jobs, m.o.conns, m.stamp, file)
	if err != nil {
		return 0, 0, nil, err
	}
	rate = float64(m.o.jobs) / time.Since(began).Seconds()
	for _, t := range took {
		latencies = append(latencies, float64(t.Microseconds())/1000)
	}
	if err := trivial.WaitUntilIdle(ctx, m.client); err != nil {
		return 0, 0, nil, err
	}
	jobRate = float64(m.o.jobs) / time.Since(began).Seconds()
	ran, err := readStamps(file)
	if err == nil && len(ran) != m.o.jobs {
		err = fmt.Errorf("%d of %d jobs ran", len(ran), m.o.jobs)
	}
	return rate, jobRate, latencies, err
}

func (m *meter) measureBinarySize(f *results) error {
	info, err := os.Stat(m.cluster.LLMOS())
	if err != nil {
		return err
	}
	f.BinaryMiB = float64(info.Size()) / (1 << 20)
	fmt.Printf("  %-44s        %8.1f MiB\n", "binary", f.BinaryMiB)
	return nil
}
