package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"llmos/test/bench/compare/allocations"
	"llmos/test/harness/rig"
)

// side is one of the two builds while it runs one benchmark.
type side struct {
	*launcher
	name      string // "the base" or "this tree"
	bin       string // directory of the binary
	dir       string // temporary working directory
	countsDir string // directory where processes write their allocation counts
	watched   []*rig.Process
	finished  allocations.Count // allocations of commands that have exited
}

func (s *side) program() string { return filepath.Join(s.bin, "llmos") }

// run runs cmd to completion and adds its cost to the side's total.
func (s *side) run(cmd *exec.Cmd) error {
	err := s.do(func() error {
		out, err := cmd.CombinedOutput()
		if err != nil {
			return fmt.Errorf("%s: %w: %s", cmd, err, out)
		}
		return nil
	})
	if err != nil {
		return err
	}
	n, err := allocations.Read(s.countsDir, cmd.Process.Pid)
	s.finished.Objects += n.Objects
	s.finished.Bytes += n.Bytes
	return err
}

// startCluster starts a cluster whose servers and agents are measured.
func (s *side) startCluster(ctx context.Context, cfg rig.Config) (c *rig.Cluster, err error) {
	cfg.Bin, cfg.Dir = s.bin, s.dir
	err = s.do(func() error { c, err = rig.Start(ctx, cfg); return err })
	if err == nil {
		s.watched = append(append(s.watched, c.Servers...), c.Agents...)
	}
	return c, err
}

// totalCost returns the side's cumulative cost, excluding wall-clock time.
func (s *side) totalCost() (cost, error) {
	sum := s.finished
	for _, p := range s.watched {
		n, err := allocations.Read(s.countsDir, p.Pid())
		if err != nil {
			return cost{}, fmt.Errorf("%s of %s: %w", p.Name, s.name, err)
		}
		sum.Objects += n.Objects
		sum.Bytes += n.Bytes
	}
	effort, err := s.read()
	return cost{cpu: effort, objects: float64(sum.Objects), bytes: float64(sum.Bytes)}, err
}

// newSide prepares a build for one benchmark.
func newSide(e cpuEvent, name, bin, counts string) (*side, error) {
	dir, err := os.MkdirTemp("", "llmos-compare-")
	if err != nil {
		return nil, err
	}
	s := &side{name: name, bin: bin, dir: dir, countsDir: counts}
	if s.launcher, err = newLauncher(e); err != nil {
		_ = os.RemoveAll(dir)
		return nil, err
	}
	return s, nil
}

func (s *side) close() {
	s.stop()
	_ = os.RemoveAll(s.dir)
}
