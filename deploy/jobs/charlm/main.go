// Command charlm is a complete example of an llmos training job. It trains a character-level neural
// language model, data-parallel across the ranks of a job, and prints a text sample at the end.
//
// The program finds its peers through the environment variables that llmos sets, reports progress
// in "@llmos" lines, and saves checkpoints. When a rank fails, all ranks resume from a checkpoint.
// With on_failure: replace, the surviving ranks keep their processes. Outside llmos, the program
// runs as a single rank.
//
// Exit codes:
//
//   - 0: training completed
//   - 1: training failed
//   - 2: invalid arguments
//   - 3: another rank was lost
//   - 130, 143: stopped by SIGINT or SIGTERM, after saving a checkpoint
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"llmos/deploy/jobs/charlm/trainer"
	"llmos/transport/codec/gradient"
	"llmos/transport/collective"
)

const (
	exitFailed     = 1
	exitUsage      = 2
	exitPeerLost   = 3
	exitSignalBase = 128 // plus the signal number
)

// ownSignalTimeout is how long a rank waits for its own stop signal after a peer was stopped.
const ownSignalTimeout = 2 * time.Second

// signalError is the cancellation cause of a context that was canceled by a signal.
type signalError struct{ signal syscall.Signal }

func (s signalError) Error() string { return "stopped by signal: " + s.signal.String() }

func main() { os.Exit(run(os.Args[1:], os.Stdout, os.Stderr)) }

func run(args []string, out, stderr io.Writer) int {
	f, code := parseFlags(args, stderr)
	if f == nil {
		return code
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT)
	defer signal.Stop(signals)
	go func() {
		if s, ok := (<-signals).(syscall.Signal); ok {
			cancel(signalError{s})
		}
	}()
	err := loadCorpusAndTrain(ctx, f, out, stderr)
	if err == nil {
		return 0
	}
	fmt.Fprintf(stderr, "charlm: %v\n", err)
	var stop signalError
	var lost *collective.RankError
	if errors.As(err, &lost) && lost.Problem == collective.GaveUp {
		// The whole gang is probably being stopped, and another rank received the signal first.
		select {
		case <-ctx.Done():
		case <-time.After(ownSignalTimeout):
		}
	}
	switch {
	case errors.As(context.Cause(ctx), &stop):
		return exitSignalBase + int(stop.signal)
	case errors.As(err, &lost):
		return exitPeerLost
	}
	return exitFailed
}

// flags holds the command-line options.
type flags struct {
	trainer.Options
	corpus  string
	lossLog string
	codec   gradient.Codec
}

// parseFlags parses args. If the returned flags are nil, the program must exit with the returned
// code.
func parseFlags(args []string, stderr io.Writer) (*flags, int) {
	set := flag.NewFlagSet("charlm", flag.ContinueOnError)
	set.SetOutput(stderr)
	f := &flags{}
	f.Shape.Vocab = trainer.VocabSize
	set.StringVar(&f.corpus, "corpus", ".", "comma-separated files, directories and glob patterns to train on; in directories, charlm reads .md files and the comments of .go and .proto files")
	set.IntVar(&f.Steps, "steps", 400, "number of training steps")
	set.IntVar(&f.Batch, "batch", 768, "global batch size: samples per step across all ranks")
	set.IntVar(&f.Lanes, "lanes", 4, "number of batch shards that are summed separately; with that many ranks, the loss is bit-identical to a single-rank run")
	set.IntVar(&f.Shape.Context, "context", 16, "context length in characters")
	set.IntVar(&f.Shape.Embed, "embed", 16, "embedding size of each character")
	set.IntVar(&f.Shape.Hidden, "hidden", 160, "number of units in the hidden layer")
	set.Float64Var(&f.Rate, "rate", 0.006, "peak learning rate")
	set.Uint64Var(&f.Seed, "seed", 1, "random seed for the initial parameters and the sample order")
	set.IntVar(&f.Sample, "sample", 300, "number of characters to generate after training")
	set.StringVar(&f.Dir, "checkpoint", os.Getenv("LLMOS_JOB_DIR"), "directory for the checkpoints and result.json (default: $LLMOS_JOB_DIR)")
	set.IntVar(&f.SaveEvery, "checkpoint-every", 50, "number of steps between checkpoints")
	set.StringVar(&f.lossLog, "loss-log", "", "file to which rank 0 appends step,loss lines")
	compress := set.String("compress", "none", "gradient compression between ranks: none (exact), bf16, int8 or topk")
	if err := set.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return nil, 0
		}
		return nil, exitUsage
	}
	codec, err := gradient.Parse(*compress)
	if err == nil {
		f.codec, err = codec, f.Validate()
	}
	if set.NArg() > 0 {
		err = fmt.Errorf("unexpected argument %q", set.Arg(0))
	}
	if err != nil {
		fmt.Fprintf(stderr, "charlm: %v\n", err)
		return nil, exitUsage
	}
	return f, 0
}

// loadCorpusAndTrain loads the corpus once, and then trains in each attempt that reuses this
// process.
func loadCorpusAndTrain(ctx context.Context, f *flags, out, stderr io.Writer) error {
	text, err := trainer.LoadCorpus(strings.Split(f.corpus, ","))
	if err != nil {
		return err
	}
	return trainer.RunRestartable(ctx, func(ctx context.Context) error { return trainOneAttempt(ctx, f, text, out) },
		func(err error) bool { return errors.As(err, new(*collective.RankError)) },
		func(err error) { fmt.Fprintf(stderr, "charlm: %v; waiting for the next attempt\n", err) })
}

// trainOneAttempt joins the collective group and trains.
func trainOneAttempt(ctx context.Context, f *flags, text *trainer.Corpus, out io.Writer) (err error) {
	conf, err := collective.FromEnv()
	if err != nil {
		return err
	}
	f.Epoch = conf.Epoch
	r := &progressPrinter{out: bufio.NewWriter(out), quiet: conf.Rank != 0, world: conf.World}
	r.Logf("corpus %s: %d characters in %d files; model with %d parameters; %d steps of %d samples on %d ranks; a uniform guess has loss %.2f",
		text.Digest(), len(text.Text), text.Files, f.Shape.NumParams(), f.Steps, f.Batch, conf.World, math.Log(trainer.VocabSize))
	if text.Truncated {
		r.Logf("some files were skipped because the corpus reached its size limit")
	}
	if f.lossLog != "" && conf.Rank == 0 {
		if err := r.openLossLog(f.lossLog); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, r.lossLog.Close()) }()
	}
	group, err := collective.Join(ctx, conf)
	if err != nil {
		return err
	}
	defer group.Close()
	_, err = trainer.Run(ctx, f.Options, &compressingGroup{Group: group, codec: f.codec}, text, r)
	return errors.Join(err, r.err)
}

// compressingGroup is a collective group that compresses gradients.
type compressingGroup struct {
	*collective.Group
	codec    gradient.Codec
	residual []float32 // accumulated compression error
}

// AllReduce sums data across all ranks. The last element is the loss, which is not compressed
// because it has a different magnitude than the gradients and is reported to the user.
func (g *compressingGroup) AllReduce(ctx context.Context, data []float32) error {
	if g.codec == gradient.Exact {
		return g.Group.AllReduce(ctx, data)
	}
	gradients, loss := data[:len(data)-1], data[len(data)-1:]
	if g.residual == nil {
		g.residual = make([]float32, len(gradients))
	}
	if err := g.AllReduceCoded(ctx, gradients, g.codec, g.residual); err != nil {
		return err
	}
	return g.Group.AllReduce(ctx, loss)
}

// progressPrinter prints rank 0's progress, both as text and as "@llmos" lines.
type progressPrinter struct {
	out     *bufio.Writer
	lossLog *os.File
	quiet   bool
	world   int
	err     error // first error from writing the loss log
}

func (p *progressPrinter) openLossLog(path string) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return fmt.Errorf("cannot open the loss log: %w", err)
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return fmt.Errorf("cannot open the loss log: %w", err)
	}
	p.lossLog = f
	return nil
}

func (p *progressPrinter) Logf(format string, args ...any) {
	if !p.quiet {
		fmt.Fprintf(p.out, format+"\n", args...)
		p.out.Flush()
	}
}

func (p *progressPrinter) ReportStep(step, steps int, loss, tokensPerSecond float64) {
	fmt.Fprintf(p.out, "@llmos step=%d steps=%d loss=%.4f tokens_per_s=%.0f\n", step, steps, loss, tokensPerSecond)
	p.Logf("step %*d of %d  loss %.4f  %.0f characters/s on %d ranks", len(strconv.Itoa(steps)), step, steps, loss, tokensPerSecond, p.world)
	if p.lossLog != nil {
		// Write all digits, so that two runs can be compared bit for bit.
		if _, err := fmt.Fprintf(p.lossLog, "%d,%s\n", step, strconv.FormatFloat(loss, 'g', -1, 64)); err != nil && p.err == nil {
			p.err = fmt.Errorf("cannot write the loss log: %w", err)
		}
	}
}

func (p *progressPrinter) ReportResult(res trainer.Result) {
	p.Logf("sample text from the trained model:\n%s\n", res.Sample)
	res.Sample = ""
	text, err := json.Marshal(res)
	if err != nil {
		p.err = errors.Join(p.err, err)
		return
	}
	p.Logf("result %s", text)
}
