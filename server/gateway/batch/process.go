package batch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/openai"
)

const (
	maxServerConcurrency     = 256              // requests in flight per batch
	maxInFlightBytes         = 64 << 20         // total size of the requests in flight per batch
	modelRetryDelay          = time.Minute      // before retrying a batch whose model has become unavailable
	diskCheckIntervalResults = 100              // results between two disk space checks
	selfURL                  = "http://gateway" // placeholder; ServerConfig.Dial ignores the host
)

// Reasons for stopping a batch before all requests are answered.
var (
	errCancelled = errors.New("the batch was cancelled")
	errExpired   = errors.New("the batch's completion window has expired")
	errDiskFull  = errors.New("the disk of the server that stores the batch output is nearly full")
)

// startBatch processes a batch in a new goroutine. If the server is not running, startBatch does
// nothing and the next call to Server.Run starts the batch. s.mu must be held.
func (s *Server) startBatch(id string, r *objectRecord) {
	if s.ctx == nil || s.ctx.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	s.cancels[id] = cancel
	if r.Batch.Status == openai.StatusCancelling {
		cancel(errCancelled)
	}
	s.wg.Go(func() {
		s.processBatch(ctx, cancel, id, r)
		cancel(nil)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.cancels, id)
	})
}

// processBatch validates and runs a batch, and then creates the output and error files.
func (s *Server) processBatch(ctx context.Context, cancel context.CancelCauseFunc, id string, r *objectRecord) {
	ctx, stop := context.WithDeadlineCause(ctx, time.Unix(int64(r.Batch.ExpiresAt), 0), errExpired)
	defer stop()
	transport := &http.Transport{MaxIdleConnsPerHost: maxServerConcurrency, DisableCompression: true,
		DialContext: func(context.Context, string, string) (net.Conn, error) { return s.cfg.Dial(r.Owner) }}
	cfg := Config{Input: s.path(r.Batch.InputFile + contentSuffix), Output: s.path(id + resultsSuffix), Endpoint: r.Batch.Endpoint, MaxRequests: maxRequestsPerBatch,
		Gateways: []string{selfURL}, Transport: transport, DrainTimeout: s.cfg.DrainTimeout}
	requests, longestLine, err := s.validateBatchInput(ctx, cfg)
	if isShuttingDown(ctx) {
		return // the batch resumes after a restart
	}
	if err != nil {
		s.updateBatch(id, r, func(b *openai.Batch, now openai.NullableInt) { b.MarkFailed(now, toBatchErrors(err)...) })
		return
	}
	s.updateBatch(id, r, func(b *openai.Batch, now openai.NullableInt) {
		b.Counts.Total = requests
		b.SetStatus(openai.StatusInProgress, now)
	})
	cfg.MaxConcurrency = max(1, min(maxServerConcurrency, maxInFlightBytes/longestLine))
	cfg.OnProgress = func(p Progress) {
		s.mu.Lock()
		r.Batch.Counts = openai.RequestCounts{Total: p.Requests, Completed: p.Succeeded, Failed: p.Failed}
		s.mu.Unlock()
		if p.Finished()%diskCheckIntervalResults == 0 && !s.hasDiskSpace() {
			cancel(errDiskFull)
		}
	}
	err = s.runWithRetries(ctx, cfg, id, r.Owner)
	ended, reason := openai.StatusCompleted, requestError{}
	switch cause := context.Cause(ctx); {
	case err == nil:
	case errors.Is(cause, errCancelled):
		ended, reason = openai.StatusCancelled, requestError{Code: "batch_cancelled", Message: "The batch was cancelled before this request was executed."}
	case errors.Is(cause, errExpired):
		ended, reason = openai.StatusExpired, requestError{Code: "batch_expired", Message: "This request could not be executed before the completion window expired."}
	case errors.Is(cause, errDiskFull):
		ended, reason, err = openai.StatusFailed, requestError{Code: "no_room", Message: errDiskFull.Error()}, errDiskFull
	case isShuttingDown(ctx):
		return
	default:
		ended, reason = openai.StatusFailed, requestError{Code: "batch_failed", Message: "The batch failed before this request was completed."}
	}
	s.finalizeBatch(id, r, cfg, ended, reason, err)
}

// isShuttingDown reports whether ctx ended because the server is stopping, and not for a reason
// specific to the batch.
func isShuttingDown(ctx context.Context) bool { return errors.Is(context.Cause(ctx), context.Canceled) }

// validateBatchInput calls validateInput while holding scanMu.
func (s *Server) validateBatchInput(ctx context.Context, cfg Config) (requests, longestLine int, err error) {
	s.scanMu.Lock()
	defer s.scanMu.Unlock()
	if isShuttingDown(ctx) {
		return 0, 0, ctx.Err()
	}
	return validateInput(cfg)
}

// runWithRetries waits for the batch's turn, calls Run and retries after transient errors. A
// missing model is transient only if the batch already has results.
func (s *Server) runWithRetries(ctx context.Context, cfg Config, id, owner string) error {
	for {
		if !s.scheduler.acquire(ctx, id, owner) {
			return context.Cause(ctx)
		}
		at, err := Run(ctx, cfg)
		s.scheduler.release(owner)
		kind := fault.Kind(err)
		transient := kind == pb.ErrorKind_ERROR_KIND_UNAVAILABLE || kind == pb.ErrorKind_ERROR_KIND_NOT_FOUND && at.Finished() > 0
		if err == nil || ctx.Err() != nil || !transient {
			return err
		}
		again := time.NewTimer(modelRetryDelay)
		select {
		case <-again.C:
		case <-ctx.Done():
			again.Stop()
		}
	}
}

// updateBatch applies do to the batch and saves the record.
func (s *Server) updateBatch(id string, r *objectRecord, do func(*openai.Batch, openai.NullableInt)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	do(r.Batch, openai.NullableInt(time.Now().Unix()))
	if err := s.saveRecord(id, r); err != nil {
		s.cfg.Log.Warn("failed to save the batch state", "batch", id, "err", err) // a restart resumes from the previous state
	}
}

// finalizeBatch creates the output and error files and sets the batch's terminal status to ended.
// Unanswered requests are recorded with reason.
func (s *Server) finalizeBatch(id string, r *objectRecord, cfg Config, ended string, reason requestError, failed error) {
	s.updateBatch(id, r, func(b *openai.Batch, now openai.NullableInt) { b.SetStatus(openai.StatusFinalizing, now) })
	good, bad, at, err := s.splitToTempFiles(r.Owner, cfg, reason)
	if err != nil {
		s.cfg.Log.Warn("failed to save the batch output", "batch", id, "err", err)
		ended, failed = openai.StatusFailed, errors.New("cannot write the batch output; create the batch again")
	}
	s.updateBatch(id, r, func(b *openai.Batch, now openai.NullableInt) {
		if err == nil && (ended != openai.StatusFailed || at.Succeeded > 0) {
			b.OutputFile = s.commitResultFile(good, id, "output", r.OutputTTL)
			b.ErrorFile = s.commitResultFile(bad, id, "error", r.OutputTTL)
			b.Counts = openai.RequestCounts{Total: at.Requests, Completed: at.Succeeded, Failed: at.Failed}
			b.SetUsage(at.PromptTokens, at.CachedTokens, at.CompletionTokens, at.ReasoningTokens)
		}
		if ended == openai.StatusFailed {
			b.MarkFailed(now, toBatchErrors(failed)...)
		}
		b.SetStatus(ended, now)
	})
	good.discard()
	bad.discard()
	_ = os.Remove(cfg.Output) // on failure, the next startup removes the file
}

func (s *Server) splitToTempFiles(owner string, cfg Config, reason requestError) (good, bad *tempFile, at Progress, err error) {
	good, err = s.createTempFile(owner, false)
	if err == nil {
		bad, err = s.createTempFile(owner, false)
	}
	if err == nil {
		s.scanMu.Lock()
		at, err = splitOutput(cfg, good, bad, reason)
		s.scanMu.Unlock()
	}
	if err == nil {
		err = errors.Join(good.sync(), bad.sync())
	}
	return good, bad, at, err
}

// commitResultFile commits w as a result file of the batch id and returns the file ID. The ID is
// empty if w is empty or the commit fails. A ttl of 0 selects retentionPeriod. s.mu must be held.
func (s *Server) commitResultFile(w *tempFile, id, action string, ttl time.Duration) openai.NullableString {
	if w.size == 0 {
		return ""
	}
	f, err := w.commit(openai.File{Filename: fmt.Sprintf("%s_%s.jsonl", id, action), Purpose: openai.PurposeBatchOutput}, id, cmp.Or(ttl, retentionPeriod))
	if err != nil {
		s.cfg.Log.Warn("failed to save the batch output", "batch", id, "err", err)
		return ""
	}
	return openai.NullableString(f.ID)
}

// toBatchErrors converts the error of a failed batch to the OpenAI format.
func toBatchErrors(err error) (out []openai.BatchError) {
	if lines, ok := errors.AsType[*InputErrors](err); ok {
		for _, e := range lines.Lines {
			out = append(out, openai.BatchError{Code: "invalid_request", Line: openai.NullableInt(e.Fault.Line), Message: e.Fault.Message})
		}
		if lines.Omitted > 0 {
			out = append(out, openai.BatchError{Code: "invalid_request", Message: fmt.Sprintf("%d more lines are not valid requests", lines.Omitted)})
		}
		return out
	}
	one := openai.BatchError{Code: "batch_failed", Message: err.Error()}
	if typedErr, ok := errors.AsType[*fault.Error](err); ok {
		one.Message, one.Line = typedErr.Fault.Message, openai.NullableInt(typedErr.Fault.Line)
		switch typedErr.Fault.Kind {
		case pb.ErrorKind_ERROR_KIND_NOT_FOUND:
			one.Code, one.Message = "model_not_found", typedErr.Fault.Message+"; to list the available models, call models.list"
		case pb.ErrorKind_ERROR_KIND_INVALID:
			one.Code = "invalid_request"
		case pb.ErrorKind_ERROR_KIND_DENIED:
			one.Code, one.Message = "invalid_api_key", "the API key that created the batch is no longer valid"
		}
	}
	return []openai.BatchError{one}
}
