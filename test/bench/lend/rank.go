package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"llmos/deploy/jobs/charlm/trainer"
	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

const (
	stepWork   = 1600 * time.Millisecond // duration of a step on one device; divided among the ranks
	saveEvery  = 20                      // steps between checkpoints
	totalSteps = 1_000_000               // large enough that training never finishes
	stateDir   = "state"                 // checkpoint directory, relative to the task directory
	ckptExt    = ".ckpt"
)

// trainRank runs one rank of the training job. The model, gradients and checkpoints are real. Only
// the device's compute time is simulated.
func trainRank(texts string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	conf, err := collective.FromEnv()
	if err != nil {
		return err
	}
	text, err := trainer.LoadCorpus([]string{texts})
	if err != nil {
		return err
	}
	if conf.Rank == 0 {
		if err := restore(os.Getenv("LLMOS_RESUME")); err != nil {
			return err
		}
	}
	t, err := newActivityWriter()
	if err != nil {
		return err
	}
	group, err := collective.Join(ctx, conf)
	if err != nil {
		return err
	}
	defer group.Close()
	r := &simulatedGroup{Group: group, activity: t, resumedStep: latestCheckpointStep()}
	options := trainer.Options{Shape: trainer.Shape{Vocab: trainer.VocabSize, Context: 8, Embed: 8, Hidden: 32}, Steps: totalSteps, Batch: 64, Lanes: 8,
		Rate: 0.006, Seed: 1, SaveEvery: saveEvery, Dir: stateDir, Epoch: conf.Epoch}
	_, err = trainer.Run(ctx, options, r, text, reporter{isRankZero: conf.Rank == 0})
	r.reportCheckpoint()
	if ctx.Err() != nil {
		return nil // the rank was stopped and has saved a checkpoint
	}
	return err
}

// simulatedGroup wraps a collective group and adds simulated compute time to each step.
type simulatedGroup struct {
	*collective.Group
	activity     *activityWriter
	steps        int // steps completed by this process
	resumedStep  int // step from which this process resumed
	reportedStep int // step of the latest checkpoint reported to llmos
}

// AllReduce completes a step. It sleeps for this rank's share of the compute time, reduces data,
// and logs the step.
func (g *simulatedGroup) AllReduce(ctx context.Context, data []float32) error {
	if g.steps == 0 {
		g.activity.write(event{Resume: true, Step: g.resumedStep})
	}
	if ctxtime.Sleep(ctx, stepWork/time.Duration(g.Size())) != nil {
		return context.Cause(ctx)
	}
	if err := g.Group.AllReduce(ctx, data); err != nil {
		return err
	}
	g.steps++
	g.activity.write(event{Step: g.resumedStep + g.steps})
	g.reportCheckpoint()
	return nil
}

// reportCheckpoint reports the latest checkpoint to llmos if that checkpoint is new. Only rank 0
// reports.
func (g *simulatedGroup) reportCheckpoint() {
	if step := latestCheckpointStep(); g.Rank() == 0 && step > max(g.reportedStep, g.resumedStep) {
		g.reportedStep = step
		fmt.Printf("@llmos checkpoint step=%d path=%s\n", step, filepath.Join(stateDir, checkpoints()[0]))
	}
}

// checkpoints returns the file names of this task's checkpoints, newest first. The names sort by
// step.
func checkpoints() []string {
	files, err := filepath.Glob(filepath.Join(stateDir, "*"+ckptExt))
	if err != nil {
		return nil
	}
	for i := range files {
		files[i] = filepath.Base(files[i])
	}
	slices.Sort(files)
	slices.Reverse(files)
	return files
}

// latestCheckpointStep returns the step of the newest checkpoint, or 0 if there is none.
func latestCheckpointStep() (step int) {
	if names := checkpoints(); len(names) > 0 {
		_, _ = fmt.Sscanf(names[0], "step-%d", &step)
	}
	return step
}

// restore copies the checkpoint that llmos staged at path into the trainer's checkpoint directory.
func restore(path string) error {
	if path == "" {
		return nil
	}
	if !strings.HasSuffix(path, ckptExt) {
		return fmt.Errorf("%s is no checkpoint", path)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(stateDir, 0o755), os.WriteFile(filepath.Join(stateDir, filepath.Base(path)), data, 0o644))
}

// reporter reports training progress to llmos.
type reporter struct{ isRankZero bool }

func (r reporter) Logf(format string, args ...any) {
	if r.isRankZero {
		fmt.Printf(format+"\n", args...)
	}
}

func (r reporter) ReportStep(step, steps int, loss, tokensPerSecond float64) {
	fmt.Printf("@llmos step=%d steps=%d loss=%.4f tokens_per_s=%.0f\n", step, steps, loss, tokensPerSecond)
}

func (r reporter) ReportResult(trainer.Result) {}
