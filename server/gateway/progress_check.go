package gateway

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"

	"llmos/proto/inference"
	"llmos/server/gateway/balance"
	"llmos/server/gateway/openai"
)

// A non-streamed answer arrives only when it is complete, so a long answer looks like a stalled
// replica. If the gateway hedged such requests, the quicker of two samples would win, and clients would
// get too few long answers. A stream behind a long prefill also looks stalled, and a second copy would add
// load to a busy service. The gateway therefore asks the engine before it hedges.

const (
	// engineProgressTimeout exceeds the 20 s after which vLLM and SGLang report a failure themselves.
	engineProgressTimeout = 25 * time.Second
	// otherProgressTimeout applies to a server that is not known to have a progress endpoint.
	otherProgressTimeout = 5 * time.Second
	// progressCheckInterval is the time after a check during which a working replica is not asked again.
	progressCheckInterval = 5 * time.Second
)

// engineState is the result of a check.
type engineState int

const (
	engineWorking engineState = iota
	// engineSilent means that a server without a known progress endpoint did not respond in time. The
	// server has either stopped or is reading a long prompt.
	engineSilent
	engineStuck
)

// progressCheck is the state of the checks of one replica. The service's mutex guards the fields.
type progressCheck struct {
	running bool
	endedAt time.Time
	result  engineState // of the last check
}

// isReplicaStalled reports whether r has stopped working on the attempt pickReq. It may start a check
// of the engine, whose result a later call returns.
func (ex *exchange) isReplicaStalled(r *replica, pickReq balance.Request, now time.Time) bool {
	s := ex.route.svc
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.balancer.IsRequestStalled(r.id, pickReq, now) {
		return false
	}
	if r.removed || !openai.IsGeneration(ex.endpoint) { // only a generation's result depends on the replica
		return true
	}
	c := &r.progress
	if c.result != engineWorking && c.endedAt.After(pickReq.Now) && r.lastAnswerAt.Before(c.endedAt) {
		if c.result == engineStuck || !s.balancer.MayBePrefilling(r.id, pickReq, now) {
			return true
		}
	}
	if !c.running && (c.result != engineWorking || now.Sub(c.endedAt) >= progressCheckInterval) {
		c.running = true
		limit := int(ex.route.Service.GetTraffic().GetConcurrency())
		q := progressQuery{engine: ex.route.engine, endpoint: ex.endpoint, model: cmp.Or(r.endpoint.Load().EngineModel, ex.modelReq.Model), full: limit > 0 && r.outstanding >= limit}
		g := ex.g
		g.progressChecks.Go(func() {
			result := g.checkEngine(r, q)
			s.mu.Lock()
			defer s.mu.Unlock()
			if !r.lastAnswerAt.Before(now) {
				result = engineWorking
			}
			*c = progressCheck{endedAt: time.Now(), result: result}
		})
	}
	return false
}

// progressQuery describes the request that caused a check.
type progressQuery struct {
	engine          *inference.Engine
	endpoint, model string
	full            bool // the replica is at its concurrency limit, so any further request may have to wait
}

// checkEngine looks for evidence that the replica's engine has stopped generating. It asks the engine's
// progress endpoint. If there is no such endpoint, it asks for a single token.
func (g *Gateway) checkEngine(r *replica, q progressQuery) engineState {
	path, timeout := q.engine.ProgressPath, engineProgressTimeout
	if path == "" {
		path, timeout = inference.ProgressPathOfMostEngines, otherProgressTimeout
	}
	status, err := g.askEngine(r, http.MethodGet, path, nil, timeout)
	// A server with a single thread cannot answer while it reads a prompt or generates.
	mayBeBusy := q.engine.ProgressPath == "" && errors.Is(err, context.DeadlineExceeded)
	switch {
	case mayBeBusy && q.full:
		return engineWorking
	case mayBeBusy:
		return engineSilent
	case err != nil || isReplicaErrorStatus(status):
		return engineStuck
	case status == http.StatusOK || q.full:
		return engineWorking
	}
	path, body := openai.SingleTokenRequest(q.endpoint, q.model, "llmos-check-"+strconv.FormatUint(g.requestCounter.Add(1), 10))
	_, err = g.askEngine(r, http.MethodPost, path, body, engineProgressTimeout)
	switch {
	case errors.Is(err, context.DeadlineExceeded): // the token waits behind the engine's prefills
		return engineSilent
	case err != nil:
		return engineStuck
	}
	return engineWorking
}

// askEngine sends the gateway's own request to a replica and returns the status.
func (g *Gateway) askEngine(r *replica, method, path string, body []byte, timeout time.Duration) (int, error) {
	ctx, cancel := context.WithTimeout(g.background, positiveOrDefault(g.progressTimeout, timeout))
	defer cancel()
	e := r.endpoint.Load()
	resp, err := sendToEngine(ctx, r.client, method, e.Addr, path, e.EngineKey, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, io.LimitReader(resp.Body, maxEngineResponseBytes)) // a stuck engine can still send a head
	return resp.StatusCode, err
}
