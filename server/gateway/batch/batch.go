// Package batch implements batch inference in the format of the OpenAI Batch API. Each input line
// is a request with a custom_id, and each output line is the result with the same ID.
//
// Run sends a file of requests through gateways. It adapts its concurrency to the capacity that
// interactive requests leave free, and it resumes from an existing output file. Server implements
// the Files and Batch endpoints of a gateway on top of Run. BacklogTracker counts the requests that
// batches have not sent yet, so that services can scale up for them.
package batch

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
)

// DefaultMaxConcurrency is the default for Config.MaxConcurrency.
const DefaultMaxConcurrency = 512

// Config configures Run.
type Config struct {
	// Input is the path of the request file, with one request per line. The file is read twice,
	// because all lines are validated before any request is sent.
	Input string
	// Output is the path of the result file. If the file exists, Run resumes from it.
	Output string
	// Model overrides the model of every request, if not empty.
	Model string
	// Endpoint is the URL path that every request must use, such as /v1/chat/completions. If
	// Endpoint is empty, any endpoint is allowed.
	Endpoint string
	// MaxRequests limits the number of requests in the input. Zero means no limit.
	MaxRequests int
	// Gateways lists gateway base URLs, such as https://10.0.0.1:7380. Run fails over to the next
	// gateway when one is unreachable.
	Gateways []string
	// GetAPIKey returns the API key to send, or "" for no key. rejected is true if the gateway
	// rejected the previous key.
	GetAPIKey func(ctx context.Context, rejected bool) (string, error)
	// MaxConcurrency limits the number of requests in flight. Zero means DefaultMaxConcurrency.
	MaxConcurrency int
	// UnreachableTimeout is how long Run keeps retrying while no gateway responds. Zero means 10
	// minutes.
	UnreachableTimeout time.Duration
	// DrainTimeout is how long requests in flight may take to finish after the context is canceled.
	// Zero means 30 seconds.
	DrainTimeout time.Duration
	// Transport sends the requests. If Transport is nil, Run creates its own.
	Transport http.RoundTripper
	// TLS verifies the gateways if Transport is nil. If TLS is nil, Run trusts the system's CAs.
	TLS *tls.Config
	// OnProgress, if not nil, is called after each result. Calls are never concurrent.
	OnProgress func(Progress)
}

// Progress describes the state of a batch run.
type Progress struct {
	Requests         int // total requests in the input
	Resumed          int // results found in the output file from earlier runs
	Succeeded        int // results with a 2xx status, including resumed results
	Failed           int // all other results, including resumed results
	InFlight         int
	PromptTokens     int64 // token counts exclude resumed results
	CompletionTokens int64
	CachedTokens     int64 // part of PromptTokens
	ReasoningTokens  int64 // part of CompletionTokens
	Draining         bool  // sending has stopped; waiting for requests in flight
}

// Finished returns the number of requests that have a result.
func (p Progress) Finished() int { return p.Succeeded + p.Failed }

// runner holds the state of one call to Run.
type runner struct {
	Config
	id       string // identifies the batch in backlogHeader
	client   *http.Client
	out      *outputFile
	gateways gatewayPool

	mu             sync.Mutex
	slotFreed      *sync.Cond // uses mu; signaled when a request finishes or sending stops
	limiter        *concurrencyLimiter
	progress       Progress
	start          time.Time
	lastResponseAt time.Time // time of the last response from any gateway
	stopErr        error     // reason that sending has stopped, or nil
}

// Run sends every input request that has no result in the output file yet, and appends the results.
// If Run returns an error, calling Run again with the same Config resumes the batch, unless the
// input is invalid. Invalid input lines are reported as *InputErrors.
func Run(ctx context.Context, cfg Config) (Progress, error) {
	if len(cfg.Gateways) == 0 {
		return Progress{}, fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no gateway is available").Hint("specify a gateway with --gateway URL, or start a gateway: llmos gateway")
	}
	in, all, err := openAndScanInput(ctx, &cfg)
	if err != nil {
		return Progress{}, err
	}
	defer in.Close()
	out, err := openOutput(cfg.Output, all.ids)
	if err != nil {
		return Progress{}, err
	}
	defer out.close()
	r := newRunner(cfg, out, len(all.ids))
	defer r.client.CloseIdleConnections()
	if out.succeeded+out.failed < len(all.ids) {
		if err := r.checkModelsServed(ctx, all.models); err != nil {
			return r.progress, err
		}
	}
	err = r.sendAll(ctx, in)
	return r.progress, errors.Join(err, out.sync())
}

// openAndScanInput opens and validates the input file. On success, the caller must close the
// returned reader.
func openAndScanInput(ctx context.Context, cfg *Config) (*open.TextReader, *inputSummary, error) {
	in, err := open.File(ctx, cfg.Input, open.Unlimited)
	if err != nil {
		return nil, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the input file: %w", err)
	}
	all, err := scanInput(in, cfg)
	if err != nil {
		return nil, nil, errors.Join(err, in.Close())
	}
	return in, all, nil
}

func newRunner(cfg Config, out *outputFile, requests int) *runner {
	if cfg.MaxConcurrency <= 0 {
		cfg.MaxConcurrency = DefaultMaxConcurrency
	}
	if cfg.UnreachableTimeout == 0 {
		cfg.UnreachableTimeout = 10 * time.Minute
	}
	if cfg.DrainTimeout == 0 {
		cfg.DrainTimeout = 30 * time.Second
	}
	if cfg.GetAPIKey == nil {
		cfg.GetAPIKey = func(context.Context, bool) (string, error) { return "", nil }
	}
	if cfg.Transport == nil {
		own := http.DefaultTransport.(*http.Transport).Clone()
		own.MaxIdleConnsPerHost, own.Proxy, own.TLSClientConfig = cfg.MaxConcurrency, nil, cfg.TLS
		cfg.Transport = own
	}
	r := &runner{Config: cfg, id: rand.Text(), out: out, client: &http.Client{Transport: cfg.Transport}, limiter: newConcurrencyLimiter(cfg.MaxConcurrency), gateways: gatewayPool{urls: cfg.Gateways}, start: time.Now(),
		lastResponseAt: time.Now(), progress: Progress{Requests: requests, Resumed: out.succeeded + out.failed, Succeeded: out.succeeded, Failed: out.failed}}
	r.slotFreed = sync.NewCond(&r.mu)
	return r
}

// sendAll rereads the input and sends each request that has no result yet. After ctx is canceled,
// requests in flight have DrainTimeout to finish.
func (r *runner) sendAll(ctx context.Context, in *open.TextReader) error {
	if err := in.Rewind(); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot reread the input file: %w", err)
	}
	wg, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	leave := context.AfterFunc(ctx, func() {
		r.stopSending(context.Cause(ctx))
		time.AfterFunc(r.DrainTimeout, stop)
	})
	defer leave()
	var work sync.WaitGroup
	lines := newLineReader(in)
	for {
		line, err := lines.next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			r.stopSending(cmp.Or(context.Cause(ctx), err))
			break
		}
		req, bad := parseInputLine(line, r.Model)
		if bad != nil {
			r.stopSending(fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the input file %s changed while the batch was running: line %d: %s", r.Input, lines.lineNumber, bad.Fault.Message))
			break
		}
		if r.out.hasResult(req.id) {
			continue
		}
		if !r.acquireSlot() {
			break
		}
		work.Go(func() { r.saveResult(r.sendWithRetries(wg, req)) })
	}
	work.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopErr
}

// acquireSlot waits until the concurrency limit allows another request. It returns false if sending
// has stopped.
func (r *runner) acquireSlot() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.stopErr == nil && r.progress.InFlight >= r.limiter.currentLimit() {
		r.slotFreed.Wait()
	}
	if r.stopErr != nil {
		return false
	}
	r.progress.InFlight++
	return true
}

// stopSending prevents further requests from being sent. Only the first reason is kept.
func (r *runner) stopSending(reason error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopErr == nil {
		r.stopErr = reason
		r.progress.Draining = true
	}
	r.slotFreed.Broadcast()
	if r.OnProgress != nil {
		r.OnProgress(r.progress)
	}
}

// saveResult appends a to the output, updates the progress and frees the request's slot. If a is
// nil, nothing is written and the next run sends the request again.
func (r *runner) saveResult(a *resultLine) {
	var err error
	var usage tokenUsage
	if a != nil {
		usage, err = a.tokenUsage(), r.out.appendResult(a)
	}
	r.mu.Lock()
	r.progress.InFlight--
	switch {
	case a == nil || err != nil:
	case a.succeeded():
		r.progress.Succeeded++
		r.progress.addTokenUsage(usage)
	default:
		r.progress.Failed++
	}
	r.slotFreed.Broadcast()
	if r.OnProgress != nil {
		r.OnProgress(r.progress)
	}
	r.mu.Unlock()
	if err != nil {
		r.stopSending(err)
	}
}
