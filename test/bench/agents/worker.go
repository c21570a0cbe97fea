package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"
	"time"

	"llmos/test/bench/simagent"
	"llmos/test/harness/rig"
)

// The agents are divided among worker processes. Each agent connects to every server, which would
// exceed the open file limit of a single process.
const (
	numWorkers    = 2
	workerCommand = "part"
)

const (
	pollInterval = 100 * time.Millisecond
	waitTimeout  = 5 * time.Minute
)

// workerRequest tells a worker to grow to its share of Agents and to report its status. The requests
// follow the worker's simagent.Config.
type workerRequest struct {
	Agents int
	Not    string // address of a leader whose desired set is ignored
}

// runWorker runs simulated agents and serves requests until standard input is closed.
func runWorker() error {
	in, out := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var s simagent.Config
	if err := in.Decode(&s); err != nil {
		return err
	}
	c, err := simagent.NewGroup(s)
	for err == nil {
		var q workerRequest
		if err = in.Decode(&q); err == nil {
			err = c.Grow(context.Background(), q.Agents)
		}
		if err == nil {
			err = out.Encode(c.Status(q.Not))
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// worker is the parent's handle to a worker process.
type worker struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out *json.Decoder
}

func startWorker(ctx context.Context, s simagent.Config) (*worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p := &worker{cmd: exec.CommandContext(ctx, self, workerCommand)}
	p.cmd.Stderr = os.Stderr
	if p.in, err = p.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	p.out = json.NewDecoder(out)
	if err := p.cmd.Start(); err != nil {
		return nil, err
	}
	return p, json.NewEncoder(p.in).Encode(s)
}

// fleet is the set of all workers.
type fleet []*worker

// startFleet starts the worker processes, which initially have no agents.
func startFleet(ctx context.Context, c *rig.Cluster) (fleet, error) {
	config, err := simagent.ConfigFor(c)
	if err != nil {
		return nil, err
	}
	config.Groups = numWorkers
	var f fleet
	for config.Number = range numWorkers {
		p, err := startWorker(ctx, config)
		if err != nil {
			f.close()
			return nil, err
		}
		f = append(f, p)
	}
	return f, nil
}

func (f fleet) close() {
	for _, p := range f {
		_ = p.in.Close()
		_ = p.cmd.Wait() // the worker prints its own errors
	}
}

// query sends q to all workers and returns the sum of their responses.
func (f fleet) query(q workerRequest) (sum simagent.Status, err error) {
	answers, errs := make([]simagent.Status, len(f)), make([]error, len(f))
	var asking sync.WaitGroup
	for i, p := range f {
		asking.Go(func() {
			if errs[i] = json.NewEncoder(p.in).Encode(q); errs[i] == nil {
				errs[i] = p.out.Decode(&answers[i])
			}
		})
	}
	asking.Wait()
	for _, a := range answers {
		sum.Add(a)
	}
	return sum, errors.Join(errs...)
}

// await repeats q until the status satisfies good.
func (f fleet) await(ctx context.Context, what string, q workerRequest, good func(simagent.Status) bool) (simagent.Status, error) {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		t, err := f.query(q)
		if err != nil || good(t) {
			return t, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return t, fmt.Errorf("waited for %s: %+v: %w", what, t, ctx.Err())
		}
	}
}
