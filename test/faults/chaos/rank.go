package main

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"llmos/deploy/jobs/charlm/trainer"
	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

const (
	trainSteps      = 300
	stepTime        = 20 * time.Millisecond
	saveSteps       = 25
	checkpointBytes = 256 << 10
	dieOneIn        = 1500 // a rank fails once in this many steps on average
	hangOneIn       = 10_000
)

// trainMain implements `chaos train DIR`, which runs one rank of a training job. The process keeps
// its device locks while it waits for the next attempt.
func trainMain(e journal) int {
	if failed := e.lockDevices(); failed != 0 {
		return failed
	}
	attempts := 0
	err := trainer.RunRestartable(context.Background(), func(ctx context.Context) error {
		e.writeStart()
		if attempts++; attempts > 1 {
			e.write("kept", "ok")
		}
		return runSteps(ctx, e)
	}, func(err error) bool { return errors.As(err, new(*collective.RankError)) }, func(error) {})
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	e.write("end", "ok")
	return 0
}

// runSteps runs training steps with the other ranks, and writes a journal entry if the ranks are at
// different steps. It occasionally fails or hangs on purpose.
func runSteps(ctx context.Context, e journal) error {
	conf, err := collective.FromEnv()
	if err != nil {
		return err
	}
	step := restoreCheckpoint(e, conf.Rank)
	group, err := collective.Join(ctx, conf)
	if err != nil {
		return err
	}
	defer group.Close()
	for ; step < trainSteps; step++ {
		sum := []float32{float32(step), 1}
		if err := group.AllReduce(ctx, sum); err != nil {
			return err
		}
		if sum[0] != float32(step)*sum[1] {
			e.write("wrong", fmt.Sprintf("is at step %d, but the steps of %v ranks add up to %v, want all ranks at the same step", step, sum[1], sum[0]))
		}
		if step > 0 && step%saveSteps == 0 {
			if err := saveCheckpoint(conf.Rank, step); err != nil {
				return err
			}
		}
		fmt.Printf("@llmos step=%d\n", step)
		switch {
		case rand.IntN(dieOneIn) == 0:
			return errors.New("simulated random task failure")
		case rand.IntN(hangOneIn) == 0:
			time.Sleep(time.Hour) // hang until the cluster kills the task
		}
		_ = ctxtime.Sleep(ctx, stepTime)
	}
	return nil
}

// checkpointData returns the deterministic checkpoint contents for a rank of this job at a step.
func checkpointData(rank, step int) []byte {
	return pseudoRandomData(fmt.Sprint(rank, step, os.Getenv("LLMOS_JOB_ID")))
}

// pseudoRandomData returns checkpointBytes bytes that depend only on name.
func pseudoRandomData(name string) []byte {
	b := make([]byte, checkpointBytes)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(name))).Read(b) // never fails
	return b
}

func saveCheckpoint(rank, step int) error {
	dir := os.Getenv("LLMOS_CHECKPOINT_DIR")
	unfinished := filepath.Join(dir, ".new")
	if err := os.WriteFile(unfinished, checkpointData(rank, step), 0o644); err != nil {
		return err
	}
	return os.Rename(unfinished, filepath.Join(dir, fmt.Sprint("step-", step)))
}

// restoreCheckpoint returns the next step to run. It writes a journal entry if the provided
// checkpoint differs from the data that this rank saved.
func restoreCheckpoint(e journal, rank int) int {
	path := os.Getenv("LLMOS_RESUME")
	if path == "" {
		e.write("resumed", "0")
		return 0
	}
	step, _ := strconv.Atoi(os.Getenv("LLMOS_RESUME_STEP")) // a parse error shows up as a content mismatch
	if got, err := os.ReadFile(path); !bytes.Equal(got, checkpointData(rank, step)) {
		e.write("wrong", fmt.Sprintf("restored a checkpoint of %d bytes, want the data that it saved at step %d (read error: %v)", len(got), step, err))
	}
	e.write("resumed", strconv.Itoa(step))
	return step + 1
}
