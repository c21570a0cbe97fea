// Package trainer implements the charlm example: a character-level language model, its corpus, its checkpoints and a
// synchronous data-parallel training loop.
//
// Every rank computes the gradient of its part of the same global batch. The gradients are summed over the ranks, and
// every rank takes the same step. All ranks therefore hold the same parameters, and the number of ranks affects the loss
// only through rounding. Rank 0 reports progress, saves checkpoints and generates the sample text.
package trainer

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"time"
)

// Options configures a training run. All ranks must use the same options, except for the fields
// that apply only to rank 0.
type Options struct {
	Shape  Shape
	Steps  int
	Batch  int     // global batch size, across all ranks
	Lanes  int     // number of batch shards that are summed separately; see computeLocalGradient
	Rate   float64 // peak learning rate
	Seed   uint64
	Sample int // characters of text to generate at the end

	// The following fields apply only to rank 0.
	SaveEvery int    // steps between checkpoints
	Dir       string // directory for the checkpoints and the result; if empty, neither is saved
	Epoch     uint64
}

// The learning rate rises linearly for warmupSteps, and then decays along a cosine to
// minLearningRateFraction of the peak.
const (
	warmupSteps             = 20
	minLearningRateFraction = 0.1
)

// Validate returns an error if an option is out of range.
func (o Options) Validate() error {
	switch {
	case o.Steps < 1 || o.Steps > 1_000_000_000:
		return fmt.Errorf("invalid step count %d: must be from 1 to 1,000,000,000", o.Steps)
	case o.Batch < 1 || o.Batch > 1<<20:
		return fmt.Errorf("invalid batch size %d: must be from 1 to %d", o.Batch, 1<<20)
	case o.Lanes < 1 || o.Lanes > o.Batch:
		return fmt.Errorf("invalid -lanes %d: must be from 1 to the batch size, %d", o.Lanes, o.Batch)
	case !(o.Rate > 0) || o.Rate > 10:
		return fmt.Errorf("invalid learning rate %v: must be greater than 0 and at most 10", o.Rate)
	case o.Sample < 0 || o.Sample > 1<<20:
		return fmt.Errorf("invalid sample length %d: must be from 0 to %d characters", o.Sample, 1<<20)
	case o.SaveEvery < 1:
		return fmt.Errorf("invalid checkpoint interval %d: must be at least 1 step", o.SaveEvery)
	}
	return o.Shape.Validate()
}

// ProcessGroup is the set of collective operations that training uses. *collective.Group implements
// it.
type ProcessGroup interface {
	Rank() int
	Size() int
	AllReduce(ctx context.Context, data []float32) error
	Broadcast(ctx context.Context, root int, data []float32) error
	AllGather(ctx context.Context, mine []byte) ([][]byte, error)
}

// Reporter receives progress on rank 0. The methods are called from the training loop and must
// return quickly.
type Reporter interface {
	Logf(format string, args ...any)
	ReportStep(step, steps int, loss, tokensPerSecond float64)
	ReportResult(Result)
}

// Result summarizes a finished run.
type Result struct {
	Loss        float64 `json:"loss"`          // mean loss of the final steps, in nats per character
	HeldOutLoss float64 `json:"held_out_loss"` // loss on the text that was excluded from training
	TokensPerS  float64 `json:"tokens_per_s"`  // characters per second, across all ranks
	Steps       int     `json:"steps"`
	ResumedFrom int     `json:"resumed_from"` // checkpoint step, or 0 for a fresh run
	Epoch       uint64  `json:"epoch"`
	World       int     `json:"world"`
	Sample      string  `json:"sample,omitempty"`
}

// trainingRun is the training state of one rank.
type trainingRun struct {
	Options
	group     ProcessGroup
	corpus    *Corpus
	net       *Net
	adam      *Adam
	store     *checkpointStore // nil unless this is rank 0 and Dir is set
	reporter  Reporter
	grad      []float32 // gradient of all parameters, followed by the loss
	laneGrad  []float32 // scratch buffer like grad, for one shard (lane) of the batch
	step      int       // completed steps
	savedStep int       // step of the latest checkpoint
	losses    []float64 // loss of each step that this process ran

	lastLoss  float64 // loss stored in the restored checkpoint
	startTime time.Time
	startStep int
}

// Run trains until all steps are done, and returns the result on rank 0. If ctx is canceled or
// another rank fails, rank 0 saves the last completed step before Run returns the error.
func Run(ctx context.Context, o Options, ranks ProcessGroup, text *Corpus, report Reporter) (Result, error) {
	if err := o.Validate(); err != nil {
		return Result{}, err
	}
	net, err := NewNet(o.Shape, o.Seed)
	if err != nil {
		return Result{}, err
	}
	n := o.Shape.NumParams()
	r := &trainingRun{Options: o, group: ranks, corpus: text, net: net, adam: NewAdam(n), reporter: report,
		grad: make([]float32, n+1), laneGrad: make([]float32, n+1)}
	if r.isRankZero() && o.Dir != "" {
		if r.store, err = openCheckpointStore(o.Dir, o.Epoch); err != nil {
			return Result{}, err
		}
	}
	if err := r.verifyRanksMatch(ctx); err != nil {
		return Result{}, err
	}
	if err := r.restoreCheckpoint(ctx); err != nil {
		return Result{}, err
	}
	r.startTime, r.startStep = time.Now(), r.step
	if err := r.runSteps(ctx); err != nil {
		return Result{}, errors.Join(err, r.saveCheckpoint())
	}
	if err := r.saveCheckpoint(); err != nil || !r.isRankZero() {
		return Result{}, err
	}
	return r.evaluateAndReport()
}

func (r *trainingRun) isRankZero() bool { return r.group.Rank() == 0 }

// verifyRanksMatch checks that all ranks use the same options and corpus.
func (r *trainingRun) verifyRanksMatch(ctx context.Context) error {
	o := r.Options
	o.Dir, o.SaveEvery, o.Epoch = "", 0, 0
	encoded, err := json.Marshal(o)
	if err != nil {
		return fmt.Errorf("cannot encode the training options: %w", err)
	}
	sum := sha256.Sum256(encoded)
	all, err := r.group.AllGather(ctx, append(sum[:], r.corpus.Digest()...))
	if err != nil {
		return err
	}
	for rank, other := range all {
		if len(other) < len(sum) || string(other[:len(sum)]) != string(all[0][:len(sum)]) {
			return fmt.Errorf("rank %d was started with different options than rank 0", rank)
		}
		if string(other) != string(all[0]) {
			return fmt.Errorf("rank %d has a different corpus than rank 0 (digests %s and %s): -corpus must name the same files on every node",
				rank, other[len(sum):], all[0][len(sum):])
		}
	}
	return nil
}

// restoreCheckpoint restores the latest checkpoint on all ranks. Only rank 0 reads the checkpoint
// and then broadcasts it, so that ranks cannot load different checkpoints.
func (r *trainingRun) restoreCheckpoint(ctx context.Context) error {
	var st Checkpoint
	var loadErr error
	resumeStep := int64(-1)
	if r.store != nil {
		var found bool
		var notes []string
		st, found, notes, loadErr = r.store.LoadLatest(r.shapeString())
		for _, note := range notes {
			r.reporter.Logf("%s", note)
		}
		if found && len(st.Params) != len(r.net.Params) {
			loadErr = fmt.Errorf("the checkpoint for step %d has %d parameters; expected %d", st.Step, len(st.Params), len(r.net.Params))
		}
		if loadErr != nil {
			return loadErr
		}
		if found {
			resumeStep, r.lastLoss = int64(st.Step), st.Loss
			copy(r.net.Params, st.Params)
			copy(r.adam.M, st.M)
			copy(r.adam.V, st.V)
		}
	}
	all, err := r.group.AllGather(ctx, binary.BigEndian.AppendUint64(nil, uint64(resumeStep)))
	if err != nil {
		return err
	}
	if len(all[0]) != 8 {
		return fmt.Errorf("rank 0 sent %d bytes for the starting step; expected 8", len(all[0]))
	}
	step := int64(binary.BigEndian.Uint64(all[0]))
	if step < 0 {
		return nil
	}
	for _, v := range [][]float32{r.net.Params, r.adam.M, r.adam.V} {
		if err := r.group.Broadcast(ctx, 0, v); err != nil {
			return err
		}
	}
	r.step, r.savedStep = int(step), int(step)
	if r.isRankZero() {
		r.reporter.Logf("resumed from the checkpoint at step %d, saved by attempt %d", step, st.Epoch)
	}
	return nil
}

func (r *trainingRun) shapeString() string { return fmt.Sprintf("%+v", r.Shape) }

// saveCheckpoint saves the completed steps. It does nothing if there is no store or no new step.
func (r *trainingRun) saveCheckpoint() error {
	if r.store == nil || r.step == r.savedStep {
		return nil
	}
	loss := 0.0
	if len(r.losses) > 0 {
		loss = r.losses[len(r.losses)-1]
	}
	st := Checkpoint{Step: r.step, Shape: r.shapeString(), Loss: loss, Params: r.net.Params, M: r.adam.M, V: r.adam.V}
	if err := r.store.Save(st); err != nil {
		return err
	}
	r.savedStep = r.step
	return nil
}

// learningRate returns the learning rate for a zero-based step.
func (r *trainingRun) learningRate(step int) float64 {
	if step < warmupSteps {
		return r.Rate * float64(step+1) / warmupSteps
	}
	done := float64(step-warmupSteps) / float64(max(r.Steps-warmupSteps, 1))
	return r.Rate * (minLearningRateFraction + (1-minLearningRateFraction)*(1+math.Cos(math.Pi*min(done, 1)))/2)
}
