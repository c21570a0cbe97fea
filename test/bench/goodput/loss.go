package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/bench/goodput/model"
	"llmos/test/bench/training"
	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

const (
	lossSteps              = 2000
	lossCheckpointSteps    = 25 // steps between checkpoints
	stepsBetweenFailures   = 35 // new steps between failures
	lossCheckpointInterval = time.Second
	lossTolerance          = 1e-6 // maximum relative difference between two losses
	lossTimeout            = 15 * time.Minute
)

// trainingProgram is a program that trains a real model. Rank 0 appends "step,loss" lines to a log
// file.
type trainingProgram struct {
	name         string
	configureJob func(spec *pb.JobSpec, log string)
}

func trainingPrograms(o options) ([]trainingProgram, error) {
	root, err := rig.Root()
	if err != nil {
		return nil, err
	}
	charlm, err := filepath.Abs(filepath.Join(o.bin, "charlm"))
	steps, saves := strconv.Itoa(lossSteps), strconv.Itoa(lossCheckpointSteps)
	all := []trainingProgram{{"charlm", func(spec *pb.JobSpec, log string) {
		spec.Checkpoint.Path, spec.Roles[0].Resources.MemoryBytes = "saved", 256<<20
		spec.Roles[0].Command = []string{charlm, "-steps", steps, "-checkpoint-every", saves, "-checkpoint", "saved", "-sample", "0", "-batch", "128",
			"-corpus", filepath.Join(root, "transport/collective"), "-loss-log", log}
	}}}
	if o.python == "" {
		fmt.Println("PyTorch is left out: name a Python that has it, by PYTHON=PROGRAM")
		return all, err
	}
	return append(all, trainingProgram{"PyTorch", func(spec *pb.JobSpec, log string) {
		spec.Roles[0].Resources.MemoryBytes = 1 << 30
		spec.Roles[0].Env["PYTHONPATH"], spec.Roles[0].Env["PYTHONDONTWRITEBYTECODE"] = filepath.Join(root, "agent/sdk/python/src"), "1"
		spec.Roles[0].Command = []string{o.python, filepath.Join(root, "test/bench/goodput/train.py"), steps, saves, log}
	}}), err
}

// compareLosses runs each training program once without failures, and then with failures in each
// setup except the release setup. It returns an error if the losses differ.
func compareLosses(ctx context.Context, o options, failures []failure) error {
	all, err := trainingPrograms(o)
	if err != nil {
		return err
	}
	setups, err := o.selectedSetups(ctx)
	if err != nil {
		return err
	}
	for _, l := range all {
		var want []loss
		for _, s := range setups {
			if s.name == model.Release {
				continue
			}
			if want == nil {
				if want, _, err = trainWithFailures(ctx, s, l, nil); err != nil {
					return fmt.Errorf("%s without failures: %w", l.name, err)
				}
			}
			got, attempts, err := trainWithFailures(ctx, s, l, failures)
			if err != nil {
				return fmt.Errorf("%s, %s: %w", l.name, s.name, err)
			}
			said, err := checkLossesMatch(want, got)
			if err != nil {
				return fmt.Errorf("%s, %s: %w", l.name, s.name, err)
			}
			fmt.Printf("%s, %s, through %d failures in %d attempts: %s\n", l.name, s.name, len(failures), attempts, said)
		}
	}
	return nil
}

// checkLossesMatch compares each loss in got with the loss of the same step in want, which comes
// from the run without failures. It returns a summary if all losses are within lossTolerance.
func checkLossesMatch(want, got []loss) (string, error) {
	if len(want) == 0 || len(got) == 0 || got[len(got)-1].step != want[len(want)-1].step {
		return "", errors.New("the two trainings do not end with the same step")
	}
	of, most, both := map[int]float64{}, 0.0, 0
	for _, l := range want {
		of[l.step] = l.value
	}
	for _, l := range got {
		if _, told := of[l.step]; !told { // charlm logs only some steps
			continue
		}
		differs := math.Abs(l.value - of[l.step])
		if !(differs <= lossTolerance*math.Abs(of[l.step])) {
			return "", fmt.Errorf("step %d has the loss %v, and without failures %v", l.step, l.value, of[l.step])
		}
		most, both = max(most, differs), both+1
	}
	last := got[len(got)-1]
	return fmt.Sprintf("the loss goes from %.4f to %v at step %d, and without failures to %v; of %d that both have told none differs by more than %g",
		got[0].value, last.value, last.step, of[last.step], both, most), nil
}

// trainWithFailures runs a training program to completion while injecting failures. It returns the
// logged losses and the number of attempts.
func trainWithFailures(ctx context.Context, s setup, l trainingProgram, failures []failure) (losses []loss, attempts uint64, err error) {
	c, err := startCluster(ctx, s.bin)
	if err != nil {
		return nil, 0, err
	}
	defer c.stop()
	w := &lossRun{log: filepath.Join(c.Dir, "losses")}
	w.run, err = training.Submit(ctx, c.Cluster, 0, func(spec *pb.JobSpec) {
		spec.Retries, spec.Roles[0].GraceMs = int32(2*len(failures)), grace.Milliseconds()
		l.configureJob(spec, w.log)
		s.configureJob(spec, lossCheckpointInterval)
	})
	if err != nil {
		return nil, 0, err
	}
	for i, f := range failures {
		if err := w.injectFailure(ctx, c, f); err != nil {
			return nil, 0, fmt.Errorf("failure %d, %s: %w%s", i+1, f.name, err, c.why(ctx))
		}
	}
	if err := w.waitFor(ctx, func() bool { return w.job.State == pb.JobState_JOB_STATE_SUCCEEDED }); err != nil {
		return nil, 0, fmt.Errorf("%w%s", err, c.why(ctx))
	}
	return w.losses, w.job.Epoch, nil
}

// lossRun holds the last observed state of a trainingProgram's job.
type lossRun struct {
	run     *training.Run
	log     string
	job     *pb.Job
	losses  []loss
	maxStep int // highest step logged so far
}

// injectFailure waits until the job has completed stepsBetweenFailures new steps and then injects
// f. It repairs the failure once the next attempt has started.
func (r *lossRun) injectFailure(ctx context.Context, c *cluster, f failure) error {
	goal := r.maxStep + stepsBetweenFailures
	if err := r.waitFor(ctx, func() bool { return r.maxStep >= goal }); err != nil {
		return err
	}
	v, err := pickTarget(ctx, c, r.run)
	if err != nil {
		return err
	}
	if err := f.inject(v, ctx); err != nil || f.name == "rank slow" {
		return err
	}
	if err := r.waitFor(ctx, func() bool { return r.job.Epoch > v.task.Epoch }); err != nil {
		return err
	}
	return f.repair(v, ctx)
}

func (r *lossRun) waitFor(ctx context.Context, ok func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, lossTimeout)
	defer cancel()
	return wait.Poll(ctx, func() error {
		view, err := r.run.Job(ctx)
		if err != nil {
			return wait.Permanent(err)
		}
		r.job = view.Job
		if r.losses, err = readLosses(r.log); err != nil {
			return wait.Permanent(err)
		}
		for _, l := range r.losses {
			r.maxStep = max(r.maxStep, l.step)
		}
		if ok() {
			return nil
		}
		if r.job.FinishedMs > 0 {
			return wait.Permanent(fmt.Errorf("the training job ended at step %d: %s", r.maxStep, r.job.Reason))
		}
		return fmt.Errorf("the training job is at step %d", r.maxStep)
	})
}

type loss struct {
	step  int
	value float64
}

func readLosses(path string) (all []loss, err error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		if !strings.HasSuffix(line, "\n") { // the line is still being written
			break
		}
		var l loss
		if _, err := fmt.Sscanf(line, "%d,%g\n", &l.step, &l.value); err != nil {
			return nil, fmt.Errorf("%s: %q: %w", path, line, err)
		}
		all = append(all, l)
	}
	return all, nil
}
