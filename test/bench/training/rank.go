// Package training implements a simulated training job for benchmarks to interrupt. The ranks take
// steps in lockstep. Rank 0 checkpoints the state of all ranks, as training frameworks do, and logs
// each step. A benchmark runs its own executable as the ranks and reads the step log.
package training

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"llmos/deploy/jobs/charlm/trainer"
	"llmos/proto/util/ctxtime"
	"llmos/transport/collective"
)

// Environment variables that configure the ranks.
const (
	EnvStepLog      = "TRAINING_DIARY" // file to which rank 0 appends one line per step
	EnvStateBytes   = "TRAINING_BYTES" // size of the checkpointed state
	EnvSaveInterval = "TRAINING_EVERY" // time between checkpoints, such as 30s; if unset, each attempt saves once
	EnvSlowNodeFile = "TRAINING_SLOW"  // file that may name a node whose steps take 50% longer; if set, all ranks report compute time
)

const (
	stepTime         = 20 * time.Millisecond
	saveStepMultiple = 100 // without a save interval, an attempt saves at the first step that is a multiple of this
	maxLineBytes     = 512 // upper bound for a line of the step log

	mutationStride = 64 << 10 // distance between the state bytes that change before each checkpoint
)

// StepRecord is the line that rank 0 appends to the step log after each step.
type StepRecord struct {
	AtMS     int64  `json:"at"`
	Epoch    uint64 `json:"epoch"`
	Step     int    `json:"step"`
	Resumed  int    `json:"resumed"` // step from which this attempt resumed
	Saved    int    `json:"saved"`   // latest step that this attempt has checkpointed
	LoadedMS int64  `json:"loaded"`  // time spent loading the checkpoint
}

// ReadLastStep returns the latest record in the step log, or the zero StepRecord if no step has
// been logged yet.
func ReadLastStep(path string) (l StepRecord, err error) {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	if err != nil {
		return l, err
	}
	defer f.Close()
	if end, err := f.Seek(0, io.SeekEnd); err != nil {
		return l, err
	} else if _, err := f.Seek(max(0, end-maxLineBytes), io.SeekStart); err != nil {
		return l, err
	}
	b, err := io.ReadAll(f)
	if err != nil {
		return l, err
	}
	b = b[:bytes.LastIndexByte(b, '\n')+1] // drop a partially written last line
	if len(b) == 0 {
		return l, nil
	}
	b = b[:len(b)-1]
	return l, json.Unmarshal(b[bytes.LastIndexByte(b, '\n')+1:], &l)
}

// ReadSteps returns all records in the step log.
func ReadSteps(path string) (all []StepRecord, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	lines := bufio.NewScanner(f)
	for lines.Scan() {
		var l StepRecord
		if err := json.Unmarshal(lines.Bytes(), &l); err != nil {
			return nil, err
		}
		all = append(all, l)
	}
	return all, lines.Err()
}

// RunRank is the main function of a rank. It takes steps in lockstep with the other ranks until it
// receives SIGTERM or fails.
func RunRank() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	err := trainer.RunRestartable(ctx, runAttempt, func(err error) bool { return errors.As(err, new(*collective.RankError)) }, func(error) {})
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// runAttempt takes steps until the attempt ends. If the job keeps its processes across attempts,
// runAttempt is called again for the next attempt.
func runAttempt(ctx context.Context) error {
	conf, err := collective.FromEnv()
	if err != nil {
		return err
	}
	r := &rank{isRankZero: conf.Rank == 0, StepRecord: StepRecord{Epoch: conf.Epoch}}
	r.saveInterval, _ = time.ParseDuration(os.Getenv(EnvSaveInterval)) // 0 if unset
	if r.isRankZero {
		if err := r.load(); err != nil {
			return err
		}
		defer r.stepLog.Close()
	}
	group, err := collective.Join(ctx, conf)
	if err != nil {
		return err
	}
	defer group.Close()
	for data := make([]float32, 16); ; {
		if ctxtime.Sleep(ctx, r.computeTime()) != nil {
			return context.Cause(ctx)
		}
		if err := group.AllReduce(ctx, data); err != nil {
			return err
		}
		if err := r.step(); err != nil {
			return err
		}
	}
}

type rank struct {
	StepRecord
	isRankZero   bool
	saveInterval time.Duration
	lastSave     time.Time // time of the last checkpoint, or of the first step before any checkpoint
	state        []byte
	stepLog      *os.File
}

// load opens the step log and loads the checkpoint of an earlier attempt. Without a checkpoint,
// load generates the initial state.
func (r *rank) load() (err error) {
	if r.stepLog, err = os.OpenFile(os.Getenv(EnvStepLog), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644); err != nil {
		return err
	}
	began := time.Now()
	if path := os.Getenv("LLMOS_RESUME"); path != "" {
		if r.Resumed, err = strconv.Atoi(os.Getenv("LLMOS_RESUME_STEP")); err == nil {
			r.state, err = os.ReadFile(path)
		}
		r.Step, r.LoadedMS = r.Resumed, time.Since(began).Milliseconds()
		return err
	}
	size, err := strconv.Atoi(os.Getenv(EnvStateBytes))
	if err != nil {
		return err
	}
	r.state = make([]byte, size)
	for i, x := 0, uint64(1); i < size; i++ { // pseudorandom bytes, which compress poorly, like model weights
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		r.state[i] = byte(x)
	}
	return nil
}

// computeTime returns how long this rank computes in each step before the all-reduce.
func (r *rank) computeTime() time.Duration {
	if path := os.Getenv(EnvSlowNodeFile); path != "" {
		if node, err := os.ReadFile(path); err == nil && string(node) == os.Getenv("LLMOS_NODE_NAME") {
			return stepTime * 3 / 2
		}
	}
	return stepTime
}

func (r *rank) step() error {
	r.Step++
	if !r.isRankZero {
		return r.reportProgress()
	}
	if r.lastSave.IsZero() {
		r.lastSave = time.Now()
	}
	if r.saveInterval > 0 && time.Since(r.lastSave) >= r.saveInterval || r.saveInterval == 0 && r.Step%saveStepMultiple == 0 && r.Saved == 0 {
		r.lastSave = time.Now()
		if err := r.save(); err != nil {
			return err
		}
	}
	if err := r.reportProgress(); err != nil {
		return err
	}
	r.AtMS = time.Now().UnixMilli()
	text, err := json.Marshal(r.StepRecord)
	if err != nil {
		return err
	}
	_, err = r.stepLog.Write(append(text, '\n'))
	return err
}

// reportProgress prints a progress line for llmos. Normally only rank 0 reports. If EnvSlowNodeFile
// is set, every rank reports and includes its compute time.
func (r *rank) reportProgress() (err error) {
	if os.Getenv(EnvSlowNodeFile) != "" {
		_, err = fmt.Printf("@llmos step=%d work=%v\n", r.Step, r.computeTime().Seconds())
	} else if r.isRankZero {
		_, err = fmt.Printf("@llmos step=%d\n", r.Step)
	}
	return err
}

// save writes a checkpoint to a temporary file and renames the file, as training frameworks do.
func (r *rank) save() error {
	dir := os.Getenv("LLMOS_CHECKPOINT_DIR")
	unfinished := filepath.Join(dir, ".state.tmp")
	for i := 0; i < len(r.state); i += mutationStride { // prevent deduplication against the previous checkpoint
		r.state[i]++
	}
	if err := os.WriteFile(unfinished, r.state, 0o644); err != nil {
		return err
	}
	r.Saved = r.Step
	return os.Rename(unfinished, filepath.Join(dir, fmt.Sprintf("step-%d.bin", r.Step)))
}
