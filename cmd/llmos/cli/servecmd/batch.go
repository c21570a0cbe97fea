package servecmd

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/cmd/llmos/cli/jobview"
	"llmos/proto/fault"
	"llmos/proto/gatewaytls"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/server/gateway/batch"
	"llmos/server/jobspec"
)

const (
	batchKeyTTL         = 7 * 24 * time.Hour     // expires the temporary API key if the CLI is killed
	batchRedrawInterval = 100 * time.Millisecond // between redraws of the progress bar
)

// batchFlags holds the flags of `llmos batch`.
type batchFlags struct {
	conn        clibase.ConnectionFlags
	output      clibase.OutputFormat
	model       string
	answersPath string
	gateways    []string
	key         string
	concurrency int
}

const batchLong = `Send a file of inference requests to deployed models, and write the responses to a file. The input
and output files use the JSONL format of the OpenAI Batch API.

Each input line is one request. Each output line is one response with the request's custom_id. This
example request is wrapped for readability:
  {"custom_id": "1", "method": "POST", "url": "/v1/chat/completions",
   "body": {"model": "chat", "messages": [{"role": "user", "content": "Hello!"}]}}

llmos validates the whole input file before sending any request. Batch requests use the spare
capacity of the model's replicas, so other clients' requests take priority.

Without --key, the batch uses your login, or the rights of the job in which the command runs.

You can interrupt a batch at any time. Run the same command again to resume the batch and to retry
the requests that failed because of a replica failure.

Exit codes:
  0  All requests succeeded.
  1  Some requests failed. The output file contains the errors.
  2  The input file contains invalid requests.`

// BatchCommand returns the command llmos batch.
func BatchCommand(a *clibase.App) *cobra.Command {
	o := &batchFlags{}
	cmd := &cobra.Command{
		Use: "batch FILE", Short: "Run batch inference on a file of requests", Long: batchLong, Args: clibase.RequireArgCount(1, 1, "one file of requests"),
		Example: "  llmos batch requests.jsonl\n  llmos batch requests.jsonl --model smollm2 --answers answers.jsonl",
		RunE:    func(cmd *cobra.Command, args []string) error { return runBatch(a, cmd, o, args[0]) },
	}
	o.conn.AddFlags(cmd)
	o.output.AddFlag(cmd)
	f := cmd.Flags()
	f.SortFlags = false
	f.StringVar(&o.model, "model", "", "send all requests to `MODEL`, overriding the model in each request")
	f.StringVar(&o.answersPath, "answers", "", "write the responses to `FILE` (default: requests.answers.jsonl for the input file requests.jsonl)")
	f.IntVar(&o.concurrency, "at-once", 0, fmt.Sprintf("send at most `N` concurrent requests (default: adapt to the spare capacity, up to %d)", batch.DefaultMaxConcurrency))
	f.StringSliceVar(&o.gateways, "gateway", nil,
		"send requests to the gateway at `URL`, such as https://10.0.0.1:7380 (default: the cluster's gateways)")
	f.StringVar(&o.key, "key", "", "API `KEY` for the gateway (default: create a temporary API key for this batch)")
	clibase.BindFlagToEnv(f, "key", "LLMOS_API_KEY")
	return cmd
}

func runBatch(a *clibase.App, cmd *cobra.Command, o *batchFlags, input string) error {
	ctx := cmd.Context()
	s, err := a.OpenSession(ctx, &o.conn)
	if err != nil && (o.key == "" || len(o.gateways) == 0) {
		return err
	}
	cfg := batch.Config{Input: input, Output: o.answersPath, Model: o.model, Gateways: o.gateways, MaxConcurrency: o.concurrency}
	if cfg.Output == "" {
		cfg.Output = strings.TrimSuffix(input, filepath.Ext(input)) + ".answers.jsonl"
	}
	if s != nil {
		defer s.SaveAndClose()
		selectGateways(ctx, s, o, &cfg)
	}
	keys := &batchKeySource{session: s, providedKey: o.key, timeout: o.conn.Timeout, name: filepath.Base(input)}
	defer keys.revokeCreatedKey()
	if len(cfg.Gateways) > 0 {
		keys.keyOptional = clibase.IsLoopbackURL(cfg.Gateways[0])
	} else if s != nil && s.TaskSocket != "" { // a task without the submit permission learns the gateways with its key
		if err := keys.createKey(ctx); err != nil {
			return err
		}
		cfg.Gateways = sortGatewayURLs(keys.createdKey.Gateways)
		cfg.TLS = gatewaytls.ClientConfig(keys.createdKey.GatewayCa)
	}
	cfg.GetAPIKey = keys.nextKey
	t := &batchProgress{colors: a.StderrColorizer(), name: filepath.Base(input), startTime: a.Now()}
	cfg.OnProgress = func(p batch.Progress) { showBatchProgress(a, t, p) }
	at, err := batch.Run(ctx, cfg)
	if t.drawn {
		a.Eprintf("\r\x1b[K")
	}
	return reportBatchResult(ctx, a, o, t, cfg, at, err)
}

// selectGateways sets the gateways of cfg, unless --gateway names them, and the CAs that verify them.
func selectGateways(ctx context.Context, s *clibase.Session, o *batchFlags, cfg *batch.Config) {
	ctx, cancel := context.WithTimeout(ctx, o.conn.Timeout)
	defer cancel()
	isHTTPS := func(url string) bool { return strings.HasPrefix(url, "https://") }
	if len(o.gateways) > 0 && !slices.ContainsFunc(o.gateways, isHTTPS) {
		return
	}
	status, _ := s.GetStatus(ctx, &pb.GetStatusRequest{}) // batch.Run reports the lack of a gateway
	if len(o.gateways) == 0 {
		cfg.Gateways, cfg.TLS = sortGatewayURLs(status.GetGateways()), gatewaytls.ClientConfig(status.GetGatewayCa())
		return
	}
	// The URL may lead to a proxy with a public certificate.
	roots, err := x509.SystemCertPool()
	if err != nil {
		roots = x509.NewCertPool()
	}
	roots.AppendCertsFromPEM([]byte(status.GetGatewayCa()))
	cfg.TLS = &tls.Config{RootCAs: roots}
}

// batchKeySource supplies the API key for gateway requests. The key is the one from --key, empty if
// the gateway requires none, or a temporary key created for this run.
type batchKeySource struct {
	session     *clibase.Session // nil if no key can be created
	providedKey string
	keyOptional bool // the gateway is local and may not require a key
	timeout     time.Duration
	name        string
	createdKey  *pb.CreateAccessKeyResponse
}

func (k *batchKeySource) nextKey(ctx context.Context, refused bool) (string, error) {
	if k.providedKey != "" || k.keyOptional && !refused || k.session == nil {
		return k.providedKey, nil
	}
	if k.createdKey == nil || refused {
		if err := k.createKey(ctx); err != nil {
			return "", err
		}
	}
	return k.createdKey.Key, nil
}

// createKey replaces the temporary key.
func (k *batchKeySource) createKey(ctx context.Context) error {
	k.revokeCreatedKey()
	ctx, cancel := context.WithTimeout(ctx, k.timeout)
	defer cancel()
	name := clibase.TruncateText("batch "+clibase.NewRequestID()[:8]+" "+clibase.SanitizeLine(k.name), 40)
	// The batch can name a service of any queue.
	made, err := k.session.CreateAccessKey(ctx, &pb.CreateAccessKeyRequest{Name: name, Queue: "/", TtlMs: batchKeyTTL.Milliseconds()})
	if err != nil {
		return fault.From(err)
	}
	k.createdKey = made
	return nil
}

// revokeCreatedKey revokes the temporary key, if any. Errors are ignored because the key expires
// anyway.
func (k *batchKeySource) revokeCreatedKey() {
	if k.createdKey == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), k.timeout)
	defer cancel()
	_, _ = k.session.RemoveAccessKey(ctx, &pb.RemoveAccessKeyRequest{Id: k.createdKey.GetRecord().GetId()})
	k.createdKey = nil
}

// batchProgress formats the progress of a batch. Its methods do not print or read the clock.
type batchProgress struct {
	colors     clibase.Colorizer
	name       string
	startTime  time.Time
	lastReport time.Time
	drawn      bool // the terminal shows a progress line
}

// showBatchProgress redraws the progress bar on a terminal, and otherwise prints a status line at
// intervals.
func showBatchProgress(a *clibase.App, t *batchProgress, p batch.Progress) {
	now, every := a.Now(), clibase.PlainProgressInterval
	if a.ErrTTY {
		every = batchRedrawInterval
	}
	if now.Sub(t.lastReport) < every && !p.Draining {
		return
	}
	t.lastReport = now
	if a.ErrTTY {
		a.Eprintf("\r\x1b[K%s", t.statusLine(p, now, min(a.TerminalWidth(), clibase.MaxOutputWidth)-1))
		t.drawn = true
		return
	}
	a.Eprintf("%s\n", t.statusLine(p, now, 0))
}

// StatusLine formats the current progress. If width is 0, the line has no bar and is not truncated.
func (b *batchProgress) statusLine(p batch.Progress, now time.Time, width int) string {
	parts := []string{fmt.Sprintf("%d/%d", p.Finished(), p.Requests)}
	if took := now.Sub(b.startTime); took > time.Second && p.Finished() > p.Resumed {
		rate := float64(p.Finished()-p.Resumed) / took.Seconds()
		parts = append(parts, clibase.FormatMetricValue(jobview.RoundForDisplay(rate))+"/s")
		if left := p.Requests - p.Finished(); left > 0 {
			parts = append(parts, "eta "+clibase.FormatDuration(time.Duration(float64(left)/rate*float64(time.Second))))
		}
	}
	if p.Draining {
		parts = append(parts, fmt.Sprintf("stopping, %d still in flight", p.InFlight))
	} else {
		parts = append(parts, fmt.Sprintf("%d in flight", p.InFlight))
	}
	if p.Failed > 0 {
		parts = append(parts, fmt.Sprintf("%d failed", p.Failed))
	}
	if width == 0 {
		return b.name + ": " + strings.Join(parts, ", ")
	}
	done := clibase.ProgressBarWidth * p.Finished() / max(p.Requests, 1)
	head := fmt.Sprintf("%s %3d%%  ", b.name, 100*p.Finished()/max(p.Requests, 1))
	tail := clibase.TruncateText("  "+strings.Join(parts, "  "), max(width-utf8.RuneCountInString(head)-clibase.ProgressBarWidth, 1))
	return head + b.colors.Colorize(clibase.ColorGreen, strings.Repeat("━", done)) + b.colors.Colorize(clibase.StyleFaint, strings.Repeat("─", clibase.ProgressBarWidth-done)) + tail
}

// batchResultJSON is the output of `llmos batch -o json`.
type batchResultJSON struct {
	Requests     int    `json:"requests"`
	Answered     int    `json:"answered"`
	Failed       int    `json:"failed"`
	PromptTokens int64  `json:"prompt_tokens"` // both token counts cover only this run
	AnswerTokens int64  `json:"completion_tokens"`
	Answers      string `json:"answers"`
}

// reportBatchResult prints the outcome of a batch and returns the error that sets the exit code.
func reportBatchResult(ctx context.Context, a *clibase.App, o *batchFlags, t *batchProgress, cfg batch.Config, at batch.Progress,
	err error) error {
	var bad *batch.InputErrors
	switch {
	case errors.As(err, &bad):
		errs := jobspec.ErrorList(bad.Lines)
		if bad.Omitted > 0 {
			errs = append(errs, clibase.InvalidInputf("%d more lines are not valid requests", bad.Omitted))
		}
		return &clibase.SpecErrors{File: cfg.Input, Errs: errs, Consequence: "no requests were sent"}
	case ctx.Err() != nil && at.Requests > 0:
		a.Eprintf("%d of %s finished; to resume the batch, run the same command again\n", at.Finished(), humanize.Plural(at.Requests, "request"))
		return clibase.ExitStatus(clibase.ExitInterrupted)
	case err != nil:
		if at.Finished() > 0 {
			a.Eprintf("%d of %s finished\n", at.Finished(), humanize.Plural(at.Requests, "request"))
		}
		return err
	}
	if o.output.JSON {
		err = json.NewEncoder(a.Out).Encode(batchResultJSON{at.Requests, at.Succeeded, at.Failed, at.PromptTokens, at.CompletionTokens, cfg.Output})
	} else {
		a.Printf("%s\n", t.summaryLine(at, a.Now()))
		a.Printf("  %s\n", cfg.Output)
	}
	if err == nil && at.Failed > 0 {
		return clibase.ExitStatus(clibase.ExitFailed)
	}
	return err
}

// summaryLine formats the final counts of a batch.
func (b *batchProgress) summaryLine(p batch.Progress, now time.Time) string {
	text := fmt.Sprintf("%d of %s succeeded", p.Succeeded, humanize.Plural(p.Requests, "request"))
	if p.Failed > 0 {
		text += fmt.Sprintf(", %s", b.colors.Colorize(clibase.ColorRed, fmt.Sprintf("%d failed", p.Failed)))
	}
	if p.Finished() == p.Resumed {
		return text + " (all results are from an earlier run)"
	}
	text += " in " + clibase.FormatDuration(now.Sub(b.startTime))
	if p.PromptTokens+p.CompletionTokens > 0 {
		text += fmt.Sprintf(", using %s prompt tokens and %s completion tokens", clibase.FormatCount(p.PromptTokens),
			clibase.FormatCount(p.CompletionTokens))
	}
	return text
}
