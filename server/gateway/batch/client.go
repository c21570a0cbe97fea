package batch

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/backoff"
)

const (
	maxResponseBytes  = 64 << 20
	maxTries          = 5 // attempts for a request that gets 5xx responses
	minRetryDelay     = 250 * time.Millisecond
	maxRejectionDelay = 4 * time.Second  // limit on the backoff after a 429 or 503
	maxFailureDelay   = 16 * time.Second // limit on the backoff after other failures
	maxRetryDelay     = 30 * time.Second
	codeModelNotFound = "model_not_found" // error code from the gateway
)

// priorityHeader with the value priorityBatch marks a request as low priority. If no replica has
// spare capacity, the gateway rejects the request immediately, so that the request does not delay
// interactive traffic.
const (
	priorityHeader = "X-Llmos-Priority"
	priorityBatch  = "batch"
)

// gatewayPool holds the gateway URLs and the API key. Requests use the current gateway until it
// becomes unreachable.
type gatewayPool struct {
	mu      sync.Mutex
	urls    []string
	current int
	key     string
	haveKey bool // key has been fetched; an empty key is valid
}

func (g *gatewayPool) currentURL() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return strings.TrimSuffix(g.urls[g.current%len(g.urls)], "/")
}

// failOver switches from the gateway at url to the next gateway, unless another request has already
// switched.
func (g *gatewayPool) failOver(url string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if strings.TrimSuffix(g.urls[g.current%len(g.urls)], "/") == url {
		g.current++
	}
}

// apiKey returns the cached API key, fetching it on first use. If again is true, apiKey replaces
// the rejected key, unless another request has already replaced it.
func (r *runner) apiKey(ctx context.Context, rejected string, again bool) (string, error) {
	g := &r.gateways
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.haveKey && (!again || g.key != rejected) {
		return g.key, nil
	}
	key, err := r.GetAPIKey(ctx, again)
	if err != nil {
		return "", err
	}
	if again && key == rejected {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the gateway rejected the API key").Hint("pass a valid API key with --key or LLMOS_API_KEY; to create a key, run: llmos key create")
	}
	g.key, g.haveKey = key, true
	return key, nil
}

// gatewayResponse is a fully read response from a gateway.
type gatewayResponse struct {
	status     int
	requestID  string
	noRetry    bool          // the response has X-Should-Retry: false
	retryAfter time.Duration // from Retry-After; 0 if absent
	body       []byte
}

// sendAuthenticated sends a request to the current gateway and reads the whole response. After
// status 401, it retries once with a new API key.
func (r *runner) sendAuthenticated(ctx context.Context, method, path string, body []byte) (*gatewayResponse, error) {
	key, err := r.apiKey(ctx, "", false)
	for again := false; err == nil; again = true {
		url := r.gateways.currentURL()
		var got *gatewayResponse
		if got, err = r.sendOnce(ctx, method, url+path, key, body); err != nil {
			r.gateways.failOver(url)
			return nil, err
		}
		r.mu.Lock()
		r.lastResponseAt = time.Now()
		r.mu.Unlock()
		if got.status != http.StatusUnauthorized {
			return got, nil
		}
		if again {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "the gateway rejected the API key").Hint("pass a valid API key with --key or LLMOS_API_KEY; to create a key, run: llmos key create")
		}
		key, err = r.apiKey(ctx, key, true)
	}
	return nil, err
}

func (r *runner) sendOnce(ctx context.Context, method, url, key string, body []byte) (*gatewayResponse, error) {
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid gateway URL %s: %w", url, err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set(priorityHeader, priorityBatch)
	req.Header.Set(backlogHeader, r.backlogHeaderValue())
	if key != "" {
		req.Header.Set("Authorization", "Bearer "+key)
	}
	resp, err := r.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes+1))
	if err != nil {
		return nil, err
	}
	if len(answer) > maxResponseBytes {
		answer = fmt.Appendf(nil, `{"error": {"message": "the response is larger than the limit of %d bytes"}}`, maxResponseBytes)
		return &gatewayResponse{status: http.StatusRequestEntityTooLarge, body: answer}, nil
	}
	seconds, _ := strconv.Atoi(resp.Header.Get("Retry-After"))
	return &gatewayResponse{status: resp.StatusCode, requestID: resp.Header.Get("X-Request-Id"), noRetry: resp.Header.Get("X-Should-Retry") == "false", retryAfter: time.Duration(seconds) * time.Second, body: answer}, nil
}

// backlogHeaderValue returns the current value for backlogHeader, which lets services scale up for
// the remaining requests.
func (r *runner) backlogHeaderValue() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	waiting := r.progress.Requests - r.progress.Finished() - r.progress.InFlight
	if r.progress.Draining {
		waiting = 0
	}
	return formatBacklogHeader(r.id, max(waiting, 0))
}

// sendWithRetries sends req until there is a response to record. Rejections for lack of capacity
// are retried without limit. The result is nil if the batch stopped first.
func (r *runner) sendWithRetries(ctx context.Context, req inputRequest) *resultLine {
	body := req.encodeBody()
	for failures, rejections := 0, 0; ; {
		sent := time.Since(r.start)
		got, err := r.sendAuthenticated(ctx, http.MethodPost, req.path, body)
		var typedErr *fault.Error
		switch {
		case errors.As(err, &typedErr):
			r.stopSending(typedErr)
			return nil
		case ctx.Err() != nil:
			return nil
		case err != nil:
			if r.abortIfUnreachable(err) {
				return nil
			}
			got = &gatewayResponse{retryAfter: backoff.Delay(minRetryDelay, maxFailureDelay, failures)}
			failures++
		case got.noRetry:
			return r.recordResponse(sent, req, got)
		case got.status == http.StatusTooManyRequests || got.status == http.StatusServiceUnavailable:
			if rejections == 0 { // count only the first rejection; retries compete with the batch's own requests
				r.mu.Lock()
				r.limiter.recordRejection(sent, time.Since(r.start))
				r.mu.Unlock()
			}
			got.retryAfter = max(got.retryAfter, backoff.Delay(minRetryDelay, maxRejectionDelay, rejections))
			rejections++
		case got.status/100 != 2 && errorCode(got.body) == codeModelNotFound:
			r.stopSending(fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "%s", errorMessage(got.body)).Hint("when the model is available again, run the same command to resume the batch"))
			return nil
		case got.status >= 500 && failures+1 < maxTries:
			got.retryAfter = max(got.retryAfter, backoff.Delay(minRetryDelay, maxFailureDelay, failures))
			failures++
		default:
			return r.recordResponse(sent, req, got)
		}
		if !r.sleepBeforeRetry(ctx, got.retryAfter) {
			return nil
		}
	}
}

// recordResponse reports the response to the concurrency limiter and returns the output line.
func (r *runner) recordResponse(sent time.Duration, req inputRequest, got *gatewayResponse) *resultLine {
	r.mu.Lock()
	r.limiter.recordResponse(sent, time.Since(r.start))
	r.mu.Unlock()
	return &resultLine{ID: resultIDFor(req.id), CustomID: req.id, Response: &resultResponse{Status: got.status, RequestID: got.requestID, Body: toJSONValue(got.body)}}
}

// abortIfUnreachable stops the batch and returns true if no gateway has responded for
// UnreachableTimeout.
func (r *runner) abortIfUnreachable(err error) bool {
	r.mu.Lock()
	elapsed := time.Since(r.lastResponseAt)
	r.mu.Unlock()
	if elapsed < r.UnreachableTimeout {
		return false
	}
	r.stopSending(fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "no gateway has responded for %s: %w", elapsed.Round(time.Second), err).Hint("run the same command again to resume the batch"))
	return true
}

// sleepBeforeRetry sleeps for approximately wait. It returns false if sending has stopped.
func (r *runner) sleepBeforeRetry(ctx context.Context, wait time.Duration) bool {
	wait = min(wait, maxRetryDelay)
	t := time.NewTimer(wait + rand.N(wait/4+1)) // add jitter
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stopErr == nil && ctx.Err() == nil
}

// checkModelsServed returns an error unless the gateway serves all of the given models.
func (r *runner) checkModelsServed(ctx context.Context, asked []string) error {
	var got *gatewayResponse
	for tries := 0; ; tries++ {
		var err error
		if got, err = r.sendAuthenticated(ctx, http.MethodGet, "/v1/models", nil); err == nil {
			break
		}
		var typedErr *fault.Error
		if errors.As(err, &typedErr) || ctx.Err() != nil {
			return err
		}
		if tries >= len(r.Gateways) {
			return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot reach any gateway: %w", err).Hint("specify another gateway with --gateway URL; to list the gateways, run: llmos status")
		}
	}
	var list struct {
		Data []struct {
			ID string `json:"id"`
		} `json:"data"`
	}
	if got.status != http.StatusOK || json.Unmarshal(got.body, &list) != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "cannot list the models of the gateway at %s: %s", r.gateways.currentURL(), cmp.Or(errorMessage(got.body), strconv.Itoa(got.status)))
	}
	var served []string
	for _, m := range list.Data {
		served = append(served, m.ID)
	}
	for _, model := range asked {
		if slices.Contains(served, model) {
			continue
		}
		e := fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "no service serves the model %s", model)
		if len(served) == 0 {
			return e.Hint("to deploy a model, use llmos serve")
		}
		return e.Hint("the available models are %s; to use one model for all requests, set --model", strings.Join(served, ", "))
	}
	return nil
}

// errorCode returns the code of an OpenAI error response, or "" if body is not such a response.
func errorCode(body []byte) string    { return parseErrorBody(body).Code }
func errorMessage(body []byte) string { return parseErrorBody(body).Message }

type openaiError struct {
	Code    string `json:"code"`
	Message string `json:"message"`
}

func parseErrorBody(body []byte) openaiError {
	var e openaiError
	unmarshalMember(body, "error", &e)
	return e
}
