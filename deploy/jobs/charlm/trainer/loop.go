package trainer

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"time"
)

const (
	reportStepInterval    = 10                     // maximum steps between progress reports
	reportInterval        = 300 * time.Millisecond // time after which progress is reported even if fewer steps ran
	lossWindow            = 20                     // number of final steps that are averaged for Result.Loss
	heldOutSampleCount    = 2000                   // number of samples used for evaluation
	samplingTemperature   = 0.6                    // lower values generate more likely text
	samplePrompt          = "# The "
	resultFileName        = "result.json"
	samplesPerCancelCheck = 16 // number of samples between checks for cancellation
)

// runSteps runs the remaining training steps.
func (r *trainingRun) runSteps(ctx context.Context) error {
	last, lastStep := time.Now(), r.step
	for r.step < r.Steps {
		if err := r.computeLocalGradient(ctx); err != nil {
			return err
		}
		if err := r.group.AllReduce(ctx, r.grad); err != nil {
			return err
		}
		n := len(r.net.Params)
		scale := float32(1 / float64(r.Batch))
		for i := range r.grad {
			r.grad[i] *= scale
		}
		loss := float64(r.grad[n])
		if math.IsNaN(loss) || math.IsInf(loss, 0) {
			return fmt.Errorf("the loss at step %d is %v: the learning rate %v is too high", r.step+1, loss, r.Rate)
		}
		r.adam.Step(r.net.Params, r.grad[:n], r.step+1, r.learningRate(r.step))
		r.step++
		r.losses = append(r.losses, loss)
		if !r.isRankZero() {
			continue
		}
		if now := time.Now(); r.step%reportStepInterval == 0 || r.step == 1 || r.step == r.Steps || now.Sub(last) >= reportInterval {
			r.reporter.ReportStep(r.step, r.Steps, loss, float64((r.step-lastStep)*r.Batch)/now.Sub(last).Seconds())
			last, lastStep = now, r.step
		}
		if r.step%r.SaveEvery == 0 {
			if err := r.saveCheckpoint(); err != nil {
				return err
			}
		}
	}
	return nil
}

// computeLocalGradient sums the gradient and the loss over this rank's samples.
//
// Floating-point rounding depends on the order of additions. To limit the effect of the rank count,
// the batch is divided into lanes. Each lane is summed separately, and the lane sums are added in
// order. A run with one rank and a run with one rank per lane then perform the same additions and
// give bit-identical results.
func (r *trainingRun) computeLocalGradient(ctx context.Context) error {
	from, to := shardRange(r.Batch, r.group.Size(), r.group.Rank())
	clear(r.grad)
	first := true
	for lane := range r.Lanes {
		begin, end := shardRange(r.Batch, r.Lanes, lane)
		begin, end = max(begin, from), min(end, to)
		if begin >= end {
			continue
		}
		sum := r.laneGrad
		if first {
			sum = r.grad
		}
		if err := r.accumulateSampleGradients(ctx, sum, begin, end); err != nil {
			return err
		}
		if !first {
			for i, v := range sum {
				r.grad[i] += v
			}
		}
		first = false
	}
	return nil
}

// accumulateSampleGradients stores in sum the total gradient and loss of this step's samples
// [begin, end).
func (r *trainingRun) accumulateSampleGradients(ctx context.Context, sum []float32, begin, end int) error {
	clear(sum)
	n := len(r.net.Params)
	var loss float64
	for i := begin; i < end; i++ {
		if i%samplesPerCancelCheck == 0 && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		window, next := r.corpus.TrainingSample(r.Seed, r.step, i, r.Shape.Context)
		loss += r.net.AccumulateGradient(sum[:n], window, next)
	}
	sum[n] = float32(loss)
	return nil
}

// shardRange divides n items into count shards and returns the half-open range of shard i.
func shardRange(n, count, i int) (from, to int) { return n * i / count, n * (i + 1) / count }

// evaluateAndReport computes the held-out loss, generates sample text, and writes and reports the
// result.
func (r *trainingRun) evaluateAndReport() (Result, error) {
	res := Result{Steps: r.Steps, ResumedFrom: r.startStep, Epoch: r.Epoch, World: r.group.Size()}
	if took := time.Since(r.startTime).Seconds(); took > 0 {
		res.TokensPerS = math.Round(float64((r.step-r.startStep)*r.Batch) / took)
	}
	window := r.losses[max(0, len(r.losses)-lossWindow):]
	for _, l := range window {
		res.Loss += l / float64(len(window))
	}
	if len(window) == 0 { // resumed from a checkpoint of the final step
		res.Loss = r.lastLoss
	}
	for i := range heldOutSampleCount {
		context, next := r.corpus.HeldOutSample(r.Seed, i, r.Shape.Context)
		res.HeldOutLoss += r.net.Loss(context, next) / heldOutSampleCount
	}
	res.Sample = r.generateText()
	if r.store != nil {
		text, err := json.MarshalIndent(res, "", "  ")
		if err != nil {
			return Result{}, fmt.Errorf("cannot encode the training result: %w", err)
		}
		if err := r.store.WriteResult(resultFileName, append(text, '\n')); err != nil {
			return Result{}, fmt.Errorf("cannot write the training result: %w", err)
		}
	}
	r.reporter.ReportResult(res)
	return res, nil
}

// generateText generates sample text one character at a time.
func (r *trainingRun) generateText() string {
	if r.Sample == 0 {
		return ""
	}
	random := rand.New(rand.NewPCG(r.Seed, 1))
	width := r.Shape.Context
	text := append(make([]byte, width), encodeSymbols(samplePrompt)...)
	p := make([]float32, r.Shape.Vocab)
	for range r.Sample {
		r.net.Predict(text[len(text)-width:], p)
		text = append(text, sampleSymbol(p, random.Float64()))
	}
	return decodeSymbols(text[width:])
}

// sampleSymbol draws a symbol from the distribution p, adjusted by samplingTemperature. u must be
// uniform in [0, 1).
func sampleSymbol(p []float32, u float64) byte {
	var total float64
	for _, x := range p {
		total += math.Pow(float64(x), 1/samplingTemperature)
	}
	u *= total
	for v, x := range p {
		if u -= math.Pow(float64(x), 1/samplingTemperature); u < 0 {
			return byte(v)
		}
	}
	return byte(len(p) - 1)
}
