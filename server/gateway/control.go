package gateway

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// This file forwards control requests. A control request changes the state of a replica, so the gateway sends
// the request to the named replica or to all replicas. The request bypasses the balancer, because it must reach
// a replica that is paused or has no free capacity.

const (
	// replicaPathPrefix follows /services/NAME in a request that names a replica.
	replicaPathPrefix = "/replicas/"
	// replicasHeader lists the replicas that received a control request.
	replicasHeader        = "X-Llmos-Replicas"
	maxReplicaErrorBytes  = 200 // of a replica's answer, in the gateway's error message
	maxControlAnswerBytes = 4 << 20
	// pauseNoticeTime is the time within which a readiness probe shows a pause to all gateways.
	pauseNoticeTime = 15 * time.Second
)

// checkControlAccess returns an error unless the caller may use an engine's control endpoints.
func (ex *exchange) checkControlAccess() error {
	if ex.caller.key == nil || ex.caller.key.Control {
		return nil
	}
	return &openai.Error{Status: 403, Type: openai.TypePermission, Code: "control_not_allowed",
		Message: fmt.Sprintf("this API key is not allowed to use the control endpoints of %s; to create a key that is, run: llmos key create --control", ex.route.Name)}
}

// forwardControlRequest sends the request to the replica with the given ID, or to all replicas if id is empty.
func (ex *exchange) forwardControlRequest(id string) error {
	if err := ex.checkControlAccess(); err != nil {
		return err
	}
	ex.isModelAPI, ex.isControl, ex.modelReq = false, true, openai.ModelRequest{}
	defer ex.route.svc.expireModelLists() // the request may load an adapter, even if the gateway gets no response
	return ex.forwardToReplicas(id)
}

// forwardToReplicas bypasses the balancer. id names a replica, or is empty for all replicas.
func (ex *exchange) forwardToReplicas(id string) error {
	if err := ex.preparePlainRequest(); err != nil {
		return err
	}
	ex.setDeadline()
	targets := ex.route.svc.holdReplicas(id)
	defer ex.route.svc.releaseHeldReplicas(targets)
	if r := ex.engineRoute; r.Pauses || r.Resumes {
		ex.route.svc.expectPause(targets, r.Pauses)
	}
	switch {
	case len(targets) == 0 && id != "":
		return notFoundError("replica_not_found", "the service %s has no running replica %q; to list the replicas, run: llmos ps %s", ex.route.Name, id, ex.route.Name)
	case len(targets) == 0: // the request starts the first replica
		return ex.forwardWithRetries()
	case len(targets) > 1:
		return ex.broadcast(targets)
	}
	ex.replica = targets[0].replica
	ex.learnModelName(ex.replica)
	err := ex.proxyViaPool(targets[0].pool, nil)
	var f *replicaError
	if err == nil || ex.responseStarted {
		ex.g.chargeUsage(ex, 0, 0)
	}
	switch {
	case !errors.As(err, &f):
		return err
	case id == "" && !f.connBroken: // nothing was sent, so the request can wait until the replica has started
		return ex.forwardWithRetries()
	}
	return f.clientError()
}

// heldReplica is a replica with a request that the balancer has not assigned.
type heldReplica struct {
	*replica
	pool *connPool // replica.pool at the start of the request
}

// holdReplicas returns the replica with the given ID, or all replicas if id is empty. The result includes
// replicas that are not ready. The caller must pass the result to releaseHeldReplicas.
func (s *service) holdReplicas(id string) (held []heldReplica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.route.GetEndpoints() {
		if r := s.replicas[e.JobId]; r != nil && !r.removed && (id == "" || id == r.id) {
			r.outstanding++
			held = append(held, heldReplica{r, r.pool})
		}
	}
	return held
}

func (s *service) releaseHeldReplicas(held []heldReplica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range held {
		r.outstanding--
	}
}

// expectPause makes this gateway avoid replicas that it is about to pause, or stop avoiding them.
func (s *service) expectPause(held []heldReplica, paused bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var until time.Time
	if paused {
		until = time.Now().Add(pauseNoticeTime)
		s.anyPausedUntil = until
	}
	for _, r := range held {
		r.pausedUntil = until
	}
}

// appendPausedReplicas appends the replicas that this gateway has just paused to a copy of ids, unless no
// other replica could take a request. s.mu must be held.
func (s *service) appendPausedReplicas(ids []string, now time.Time) []string {
	if !now.Before(s.anyPausedUntil) {
		return ids
	}
	with, hasOther := slices.Clip(ids), false
	for _, e := range s.route.GetEndpoints() {
		if r := s.replicas[e.JobId]; r != nil && now.Before(r.pausedUntil) {
			with = append(with, r.id)
		} else if e.Ready && !e.Retires && !slices.Contains(ids, e.JobId) {
			hasOther = true
		}
	}
	if !hasOther {
		return ids
	}
	return with
}

// controlAnswer is the answer of one replica to a control request.
type controlAnswer struct {
	status      int // 0 if the replica did not answer
	contentType string
	body        []byte // at most maxControlAnswerBytes+1 bytes
}

func (a controlAnswer) succeeded() bool { return a.status >= 200 && a.status < 300 }

// broadcast sends the request to all targets at once, because a collective operation returns only after every
// replica has joined. If the replicas agree, the client gets the first replica's answer.
func (ex *exchange) broadcast(targets []heldReplica) error {
	if len(ex.c.req.Upgrade) > 0 {
		return openai.InvalidRequestf("", "a protocol upgrade must name one replica; use %s", ex.replicaPathHint())
	}
	if !ex.bodyComplete {
		if err := ex.readFullBody(maxBodyBytes(ex.route.Service)); err != nil {
			return err
		}
	}
	// The request continues after the client has disconnected, so that all replicas end in the same state.
	ctx, cancel := context.WithDeadline(ex.g.background, ex.deadline)
	defer cancel()
	answers, ids, method := make([]controlAnswer, len(targets)), make([]string, len(targets)), string(ex.c.req.Method)
	var wg sync.WaitGroup
	for i, r := range targets {
		ids[i] = r.id
		head, keep := ex.appendUpstreamHead(nil, r.replica, len(ex.body)), int64(maxReplicaErrorBytes)
		if i == 0 {
			keep = maxControlAnswerBytes + 1
		}
		wg.Go(func() { answers[i] = sendControlRequest(ctx, r.pool, method, head, ex.body, keep) })
	}
	wg.Wait()
	ex.g.chargeUsage(ex, 0, 0)
	ex.route.svc.expireModelLists() // before the client sees the response and sends a request for the adapter
	first := answers[0]
	differs := func(a controlAnswer) bool { return a.status != first.status && !(a.succeeded() && first.succeeded()) }
	if first.status == 0 || slices.ContainsFunc(answers, differs) {
		return partialFailureError(ids, answers)
	}
	if len(first.body) > maxControlAnswerBytes {
		return &openai.Error{Status: 502, Type: openai.TypeServerError, Code: "answer_too_large", NoRetry: true,
			Message: fmt.Sprintf("all replicas have answered with status %d, but an answer is larger than %d bytes; to read the answer, use %s", first.status, maxControlAnswerBytes, ex.replicaPathHint())}
	}
	ex.status, ex.responseStarted = first.status, true
	return ex.c.writeResponse(first.status, first.contentType, first.body, http1.Field{Name: []byte(replicasHeader), Value: []byte(strings.Join(ids, ", "))})
}

func (ex *exchange) replicaPathHint() string {
	return servicePathPrefix + ex.route.Name + replicaPathPrefix + "REPLICA/PATH"
}

// sendControlRequest sends a request on a new connection. It keeps the first keep bytes of the answer.
func sendControlRequest(ctx context.Context, pool *connPool, method string, head, body []byte, keep int64) controlAnswer {
	nc, err := pool.dial(ctx, "tcp", pool.addr)
	if err != nil {
		return controlAnswer{}
	}
	defer nc.Close()
	defer context.AfterFunc(ctx, func() { _ = nc.Close() })()
	if _, err := nc.Write(head); err == nil {
		_, _ = nc.Write(body) // the replica may answer before it has read the body
	}
	limited := &io.LimitedReader{R: nc, N: upstreamBufferSize}
	in := bufio.NewReader(limited)
	resp, err := http.ReadResponse(in, &http.Request{Method: method})
	for err == nil && resp.StatusCode < 200 {
		resp, err = http.ReadResponse(in, &http.Request{Method: method})
	}
	if err != nil {
		return controlAnswer{}
	}
	limited.N = 2 * maxControlAnswerBytes // leaves room for the framing of chunks
	text, err := io.ReadAll(io.LimitReader(resp.Body, keep))
	if err == nil { // an engine may stream its progress, and cancel the operation if the connection closes
		_, err = io.CopyN(io.Discard, resp.Body, maxControlAnswerBytes-int64(len(text)))
	}
	if err != nil && err != io.EOF {
		return controlAnswer{}
	}
	return controlAnswer{status: resp.StatusCode, contentType: resp.Header.Get("Content-Type"), body: text}
}

// partialFailureError lists the replicas on which a control request has failed and succeeded.
func partialFailureError(ids []string, answers []controlAnswer) error {
	var failed, succeeded []string
	for i, a := range answers {
		switch {
		case a.succeeded():
			succeeded = append(succeeded, ids[i])
		case a.status == 0:
			failed = append(failed, ids[i]+" did not answer")
		default:
			failed = append(failed, fmt.Sprintf("%s answered with status %d: %q", ids[i], a.status, a.body[:min(len(a.body), maxReplicaErrorBytes)]))
		}
	}
	message := fmt.Sprintf("the request failed on %d of %d replicas: %s", len(failed), len(ids), strings.Join(failed, "; "))
	if len(succeeded) > 0 {
		message += "; the request succeeded on " + strings.Join(succeeded, ", ")
	}
	return &openai.Error{Status: 502, Type: openai.TypeServerError, Code: "replica_failed", NoRetry: true, Message: message}
}
