package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"llmos/test/bench/nomad"
	"llmos/test/bench/stats"
	"llmos/test/bench/trivial"
)

const noopProgram = "/bin/true" // exits immediately and exists on every host

// compareThroughput compares job throughput with running the same program without a scheduler,
// using one worker per connection. The two measurements alternate, so other load affects both
// equally. If Nomad is available, it is measured afterwards.
func (m *meter) compareThroughput(f *results) error {
	var ours, bare, ofBare []float64
	for range m.o.rounds {
		took, err := m.noopRound()
		if err != nil {
			return err
		}
		ours = append(ours, took)
		alone, err := trivial.ForkExecBaseline(m.o.jobs, m.o.conns, []string{noopProgram}, nil)
		if err != nil {
			return err
		}
		bare = append(bare, float64(m.o.jobs)/alone.Seconds())
		ofBare = append(ofBare, took*alone.Seconds()/float64(m.o.jobs))
	}
	printStat("jobs of /bin/true, first submit to all complete", "/s", ours)
	printStat("forked, executed and awaited alone", "/s", bare)
	printStat("llmos reaches of that", "", ofBare)
	f.TrueJobsPerS, f.BarePerS, f.OfBare = stats.Median(ours), stats.Median(bare), stats.Median(ofBare)
	if m.o.nomad == "" {
		fmt.Println("  Nomad is left out: $NOMAD names no program")
		return nil
	}
	return m.compareNomad(f)
}

// compareNomad measures Nomad's throughput. It must run after the llmos rounds, because Nomad stays
// busy long after its last job has finished.
func (m *meter) compareNomad(f *results) error {
	peer, end, err := m.startNomad()
	if err != nil {
		return err
	}
	defer end()
	var cost, theirs, overNomad []float64
	for range m.o.nomadRounds {
		before := processTreeCPU(peer.PIDs())
		took, err := peer.Run(m.ctx, m.o.jobs, m.o.conns, noopProgram)
		if err != nil {
			return err
		}
		cost = append(cost, float64(processTreeCPU(peer.PIDs())-before)*1000/ticksPerS/float64(m.o.jobs))
		theirs = append(theirs, float64(m.o.jobs)/took.Seconds())
		overNomad = append(overNomad, f.TrueJobsPerS*took.Seconds()/float64(m.o.jobs))
	}
	printStat("the same jobs by Nomad", "/s", theirs)
	printStat("processor for each, Nomad with its tasks", "ms", cost)
	printStat("llmos, times Nomad", "", overNomad)
	f.NomadJobsPerS, f.OverNomad = stats.Median(theirs), stats.Median(overNomad)
	return nil
}

// startNomad starts a Nomad cluster of the same size as the llmos cluster. The returned function
// stops the Nomad cluster.
func (m *meter) startNomad() (*nomad.Cluster, func(), error) {
	dir, err := os.MkdirTemp("", "llmos-nomad-")
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(m.ctx, roundTimeout)
	defer cancel()
	peer, err := nomad.Start(ctx, m.o.nomad, dir, len(m.cluster.Servers), len(m.cluster.Agents))
	if err != nil {
		return nil, nil, errors.Join(err, os.RemoveAll(dir))
	}
	return peer, func() { peer.Close(); _ = os.RemoveAll(dir) }, nil
}

// noopRound runs one round of noopProgram jobs and returns the completed jobs per second.
func (m *meter) noopRound() (float64, error) {
	ctx, cancel := context.WithTimeout(m.ctx, roundTimeout)
	defer cancel()
	began := time.Now()
	if _, err := trivial.SubmitMany(ctx, m.cluster, m.o.jobs, m.o.conns, noopProgram); err != nil {
		return 0, err
	}
	err := trivial.WaitUntilIdle(ctx, m.client)
	return float64(m.o.jobs) / time.Since(began).Seconds(), err
}

// measureBareStarts returns the start latencies, in milliseconds, of the stamp program with a plain
// fork and exec.
func (m *meter) measureBareStarts(file string) (latencies []float64, err error) {
	for i := range m.o.starts {
		job := fmt.Sprintf("alone-%d", i)
		began := time.Now()
		if _, err := trivial.ForkExecBaseline(1, 1, []string{m.stamp, file}, []string{"LLMOS_JOB_ID=" + job}); err != nil {
			return nil, err
		}
		at, err := m.waitForStamp(file, job)
		if err != nil {
			return nil, err
		}
		latencies = append(latencies, float64(at-began.UnixNano())/1e6)
	}
	return latencies, nil
}
