package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"llmos/test/bench/nomad"
	"llmos/test/bench/trivial"
)

const plain = "/bin/true" // does nothing, and is on every host

// beside compares jobs a second with what the same program reaches without a scheduler, by as many workers as connections, and with
// Nomad where it is there. The first two take turns, so that what else the machine does meets both.
func (m *meter) beside(f *figures) error {
	var ours, bare, ofBare []float64
	for range m.o.rounds {
		took, err := m.plainRound()
		if err != nil {
			return err
		}
		ours = append(ours, took)
		alone, err := trivial.Bare(m.o.jobs, m.o.conns, []string{plain}, nil)
		if err != nil {
			return err
		}
		bare = append(bare, float64(m.o.jobs)/alone.Seconds())
		ofBare = append(ofBare, took*alone.Seconds()/float64(m.o.jobs))
	}
	show("jobs of /bin/true, first submit to all complete", "/s", ours)
	show("forked, executed and awaited alone", "/s", bare)
	show("llmos reaches of that", "", ofBare)
	f.TrueJobsPerS, f.BarePerS, f.OfBare = quantile(sorted(ours), 0.5), quantile(sorted(bare), 0.5), quantile(sorted(ofBare), 0.5)
	if m.o.nomad == "" {
		fmt.Println("  Nomad is left out: $NOMAD names no program")
		return nil
	}
	return m.besideNomad(f)
}

// besideNomad starts Nomad only when llmos has had its rounds: it works on long after its last job has ended.
func (m *meter) besideNomad(f *figures) error {
	peer, end, err := m.startNomad()
	if err != nil {
		return err
	}
	defer end()
	var cost, theirs, overNomad []float64
	for range m.o.peerRounds {
		before := effortOfTree(peer.PIDs())
		took, err := peer.Run(m.ctx, m.o.jobs, m.o.conns, plain)
		if err != nil {
			return err
		}
		cost = append(cost, float64(effortOfTree(peer.PIDs())-before)*1000/ticksPerS/float64(m.o.jobs))
		theirs = append(theirs, float64(m.o.jobs)/took.Seconds())
		overNomad = append(overNomad, f.TrueJobsPerS*took.Seconds()/float64(m.o.jobs))
	}
	show("the same jobs by Nomad", "/s", theirs)
	show("processor for each, Nomad with its tasks", "ms", cost)
	show("llmos, times Nomad", "", overNomad)
	f.NomadJobsPerS, f.OverNomad = quantile(sorted(theirs), 0.5), quantile(sorted(overNomad), 0.5)
	return nil
}

// startNomad starts a cluster of as many processes, and gives what ends it.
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

// plainRound gives how many jobs a second come to their end.
func (m *meter) plainRound() (float64, error) {
	ctx, cancel := context.WithTimeout(m.ctx, roundTimeout)
	defer cancel()
	began := time.Now()
	if _, err := trivial.SubmitMany(ctx, m.cluster, m.o.jobs, m.o.conns, plain); err != nil {
		return 0, err
	}
	err := trivial.UntilIdle(ctx, m.client)
	return float64(m.o.jobs) / time.Since(began).Seconds(), err
}

// alone measures how long the program of starts takes to its first instruction when it is only forked and executed.
func (m *meter) alone(file string) (latencies []float64, err error) {
	for i := range m.o.starts {
		job := fmt.Sprintf("alone-%d", i)
		began := time.Now()
		if _, err := trivial.Bare(1, 1, []string{m.stamp, file}, []string{"LLMOS_JOB_ID=" + job}); err != nil {
			return nil, err
		}
		at, err := m.await(file, job)
		if err != nil {
			return nil, err
		}
		latencies = append(latencies, float64(at-began.UnixNano())/1e6)
	}
	return latencies, nil
}
