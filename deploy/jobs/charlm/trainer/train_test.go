package trainer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"llmos/transport/collective"
)

var smallOptions = Options{Shape: Shape{Vocab: VocabSize, Context: 6, Embed: 4, Hidden: 12}, Steps: 30, Batch: 48, Lanes: 4,
	Rate: 0.01, Seed: 5, SaveEvery: 7, Epoch: 1}

func newCorpus() *Corpus {
	var b strings.Builder
	for i := range 3000 {
		fmt.Fprintf(&b, "The %d task of job %d ended. ", i%17, i%29)
	}
	return &Corpus{Text: encodeSymbols(b.String()), Files: 1}
}

// recorder stores the losses and notes that rank 0 reports, and calls an optional hook at each
// step.
type recorder struct {
	losses map[int]float64
	notes  []string
	onStep func(step int)
}

func (r *recorder) Logf(format string, args ...any) {
	r.notes = append(r.notes, fmt.Sprintf(format, args...))
}
func (r *recorder) ReportResult(Result) {}
func (r *recorder) ReportStep(step, _ int, loss, _ float64) {
	r.losses[step] = loss
	if r.onStep != nil {
		r.onStep(step)
	}
}

// runOutcome is the result of one training run, with the error of each rank.
type runOutcome struct {
	result Result
	errs   []error
	*recorder
}

// runRanks calls Run on n ranks that communicate over loopback. The function change can give each
// rank its own options and context.
func runRanks(t *testing.T, n int, o Options, rec *recorder, change func(rank int, o *Options) context.Context) runOutcome {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if rec.losses == nil {
		rec.losses = map[int]float64{}
	}
	out := runOutcome{errs: make([]error, n), recorder: rec}
	var all sync.WaitGroup
	for rank := range n {
		o, ctx := o, context.Background()
		if change != nil {
			if c := change(rank, &o); c != nil {
				ctx = c
			}
		}
		c := collective.Config{Job: "charlm-1", Epoch: o.Epoch, Rank: rank, World: n, MasterAddr: "127.0.0.1",
			MasterPort: l.Addr().(*net.TCPAddr).Port, Key: make([]byte, 32), JoinWithin: 30 * time.Second}
		if rank == 0 {
			c.Listener = l
		}
		all.Go(func() {
			g, err := collective.Join(context.Background(), c)
			if err != nil {
				out.errs[rank] = err
				return
			}
			defer g.Close()
			reporter := &recorder{losses: map[int]float64{}}
			if rank == 0 {
				reporter = rec
			}
			res, err := Run(ctx, o, g, newCorpus(), reporter)
			out.errs[rank] = err
			if rank == 0 {
				out.result = res
			}
		})
	}
	all.Wait()
	return out
}

func mustRunRanks(t *testing.T, n int, o Options) runOutcome {
	t.Helper()
	out := runRanks(t, n, o, &recorder{}, nil)
	if err := errors.Join(out.errs...); err != nil {
		t.Fatal(err)
	}
	return out
}

// maxLossDifference returns the largest relative difference between the losses of two runs.
func maxLossDifference(t *testing.T, a, b runOutcome) float64 {
	t.Helper()
	worst := 0.0
	for step, loss := range a.losses {
		other, ok := b.losses[step]
		if !ok {
			continue
		}
		worst = max(worst, math.Abs(loss-other)/loss)
	}
	return worst
}

func TestTrainingLossIsIndependentOfWorldSize(t *testing.T) {
	one := mustRunRanks(t, 1, smallOptions)
	if first, last := one.losses[1], one.losses[30]; math.Abs(first-math.Log(VocabSize)) > 0.3 || last > first-1 {
		t.Errorf("the loss went from %v to %v, want a start near ln(VocabSize) and a decrease of at least 1", first, last)
	}
	four, again := mustRunRanks(t, 4, smallOptions), mustRunRanks(t, 4, smallOptions)
	if d := maxLossDifference(t, four, again); d != 0 || four.result.Sample != again.result.Sample || four.result.HeldOutLoss != again.result.HeldOutLoss {
		t.Errorf("the losses of two identical runs differ by %g, want identical results", d)
	}
	// When the number of ranks equals the number of lanes, the losses match exactly, including
	// rounding.
	if d := maxLossDifference(t, one, four); d != 0 || one.result.HeldOutLoss != four.result.HeldOutLoss {
		t.Errorf("the losses with 1 rank and 4 ranks differ by %g, want identical results", d)
	}
	for _, n := range []int{2, 3, 5} {
		if d := maxLossDifference(t, one, mustRunRanks(t, n, smallOptions)); d > 1e-4 {
			t.Errorf("the losses with 1 rank and %d ranks differ by %g, want at most 1e-4", n, d)
		}
	}
}

// TestResumedRunMatchesUninterruptedRun stops a run after some steps and resumes it in a new
// attempt. The losses must equal those of an uninterrupted run.
func TestResumedRunMatchesUninterruptedRun(t *testing.T) {
	uninterrupted := mustRunRanks(t, 4, smallOptions)
	o := smallOptions
	o.Dir = t.TempDir()
	ctx, cancel := context.WithCancelCause(context.Background())
	stop := errors.New("stopped by the test")
	first := runRanks(t, 4, o, &recorder{onStep: func(step int) {
		if step == 20 {
			cancel(stop)
		}
	}}, func(int, *Options) context.Context { return ctx })
	for rank, err := range first.errs {
		if err == nil {
			t.Fatalf("Run() on rank %d succeeded after cancellation, want an error", rank)
		}
	}
	o.Epoch = 2
	second := mustRunRanks(t, 4, o)
	if second.result.ResumedFrom < 20 || second.result.Epoch != 2 || second.result.World != 4 {
		t.Errorf("Run() = %+v, want 4 ranks in epoch 2 that resumed from step 20 or later", second.result)
	}
	if _, ok := second.losses[10]; ok {
		t.Error("the resumed run repeated step 10")
	}
	if d := maxLossDifference(t, uninterrupted, second); d != 0 || len(second.losses) == 0 || second.result.HeldOutLoss != uninterrupted.result.HeldOutLoss {
		t.Errorf("the losses of the resumed and uninterrupted runs differ by %g, want identical results", d)
	}
	if len(second.notes) == 0 || !strings.HasSuffix(second.notes[0], ", saved by attempt 1") {
		t.Errorf("log messages = %q, want a first message about the checkpoint of attempt 1", second.notes)
	}
	text, err := os.ReadFile(filepath.Join(o.Dir, resultFileName))
	var res Result
	if err != nil || json.Unmarshal(text, &res) != nil || res.Steps != 30 || res.ResumedFrom != second.result.ResumedFrom || len(res.Sample) == 0 && smallOptions.Sample > 0 {
		t.Errorf("result.json = %s, %v; want the result of the resumed run", text, err)
	}
	third := mustRunRanks(t, 2, func() Options { o := o; o.Epoch = 3; return o }())
	if third.result.ResumedFrom != 30 || third.result.Loss <= 0 || len(third.losses) != 0 {
		t.Errorf("Run() after a finished run = %+v, want a resume from step 30 and no new steps", third.result)
	}
}

// TestLastCompletedStepIsCheckpointedWhenRankDies stops one rank during training. The other ranks' errors must
// name that rank, and rank 0 must have saved the last completed step.
func TestLastCompletedStepIsCheckpointedWhenRankDies(t *testing.T) {
	o := smallOptions
	o.Dir, o.SaveEvery = t.TempDir(), 1000
	ctx, cancel := context.WithCancel(context.Background())
	out := runRanks(t, 3, o, &recorder{onStep: func(step int) {
		if step == 10 {
			cancel()
		}
	}}, func(rank int, _ *Options) context.Context {
		if rank == 2 {
			return ctx
		}
		return nil
	})
	for rank, err := range out.errs[:2] {
		var rankErr *collective.RankError
		if !errors.As(err, &rankErr) || rankErr.Rank != 2 {
			t.Errorf("Run() on rank %d returned %v, want a RankError that names rank 2", rank, err)
		}
	}
	o.Epoch = 2
	if next := mustRunRanks(t, 3, o); next.result.ResumedFrom < 10 {
		t.Errorf("resumed from %d, want 10 or later", next.result.ResumedFrom)
	}
}

func TestRanksWithDifferentOptionsAreRejected(t *testing.T) {
	out := runRanks(t, 2, smallOptions, &recorder{}, func(rank int, o *Options) context.Context {
		o.Seed += uint64(rank)
		return nil
	})
	for _, err := range out.errs {
		if err == nil || err.Error() != "rank 1 was started with different options than rank 0" {
			t.Errorf("Run() returned %v, want an error about the different options of rank 1", err)
		}
	}
}

func TestInvalidTrainingOptionsAreRejected(t *testing.T) {
	for _, change := range []func(o *Options){
		func(o *Options) { o.Steps = 0 }, func(o *Options) { o.Batch = 0 }, func(o *Options) { o.Lanes = 49 },
		func(o *Options) { o.Rate = math.NaN() }, func(o *Options) { o.Sample = -1 }, func(o *Options) { o.SaveEvery = 0 },
		func(o *Options) { o.Shape.Hidden = 0 },
	} {
		o := smallOptions
		change(&o)
		if o.Validate() == nil {
			t.Errorf("Validate() accepted %+v, want an error", o)
		}
	}
}
