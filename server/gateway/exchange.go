package gateway

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"llmos/server/gateway/balance"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// Limits for a single request.
const (
	maxBrokenConns        = 3                     // broken upstream connections before a request fails
	maxSameReplicaTries   = 20                    // attempts when one replica keeps failing and the others are full
	disconnectWatchDelay  = 10 * time.Millisecond // wait for a response before watching for a client disconnect
	initialBodyBufferSize = 4 << 10               // initial size of a request body buffer
	maxPooledBodyBytes    = 1 << 20               // larger body buffers are not returned to the pool
	maxInlineBodyBytes    = 8 << 10               // smaller bodies are sent in the same write as the head
	maxIdleBufferBytes    = 16 << 10              // largest buffer that an idle connection keeps
)

var bodyBufferPool = sync.Pool{New: func() any { b := make([]byte, 0, initialBodyBufferSize); return &b }}

// serve handles the request whose head has just been read. It reports whether the client connection
// can be reused.
func (ex *exchange) serve() (keep bool) {
	ex.beginRequest()
	err := ex.routeRequest()
	connected := ex.c.stopDisconnectWatch()
	ex.recordStats(err)
	ex.releaseBody()
	if cap(ex.buffered) > maxIdleBufferBytes {
		ex.buffered = nil
	}
	if cap(ex.c.out) > maxIdleBufferBytes {
		ex.c.out = nil
	}
	if err != nil {
		var apiErr *openai.Error
		if !errors.As(err, &apiErr) || ex.responseStarted || !connected {
			return false
		}
		connected = ex.c.writeError(apiErr) == nil
	}
	return connected && !ex.c.shouldClose()
}

// recordStats adds the finished request to the service's statistics.
func (ex *exchange) recordStats(err error) {
	if ex.route == nil {
		return
	}
	if err != nil {
		ex.status = ex.statusForError(err)
	}
	first := time.Duration(0)
	if !ex.firstByteAt.IsZero() {
		first = ex.firstByteAt.Sub(ex.arrived)
	}
	ex.route.svc.stats.Record(ex.status, first, time.Since(ex.arrived))
}

// statusForError returns the status to record for a request that failed with err.
func (ex *exchange) statusForError(err error) int {
	var apiErr *openai.Error
	switch {
	case errors.Is(err, errClientGone) && ex.status != http.StatusSwitchingProtocols:
		return statusClientClosedRequest
	case !ex.responseStarted && errors.As(err, &apiErr):
		return apiErr.Status
	}
	return ex.status
}

// releaseBody returns the body buffer to the pool and releases the memory reservation.
func (ex *exchange) releaseBody() {
	if ex.pooledBody != nil && cap(*ex.pooledBody) <= maxPooledBodyBytes {
		bodyBufferPool.Put(ex.pooledBody)
	}
	ex.pooledBody, ex.body = nil, nil
	if ex.reservedBytes > 0 {
		ex.g.bodyMemory.release(ex.reservedBytes)
		ex.reservedBytes = 0
	}
}

// reserveBodyMemory grows the request's memory reservation to a total of n bytes.
func (ex *exchange) reserveBodyMemory(n int64) error {
	if more := n - ex.reservedBytes; more > 0 {
		if !ex.g.bodyMemory.tryReserve(more) {
			return &openai.Error{Status: 503, Type: openai.TypeServerError, Code: "no_memory", RetryAfter: retryAfterOverloaded,
				Message: fmt.Sprintf("the gateway is overloaded: other requests are using all %d bytes of its request buffer memory", ex.g.bodyMemory.capacity())}
		}
		ex.reservedBytes = n
	}
	return nil
}

// nextBodyCapacity returns the next size of a full body buffer whose current size is have. The
// buffer doubles as data arrives, so a large Content-Length alone allocates nothing. The final step
// grows the buffer only to the announced length.
func nextBodyCapacity(have int, announced int64) int {
	next := max(2*have, initialBodyBufferSize)
	if announced > int64(have) && announced < 2*int64(next) {
		return int(announced) + 1 // the extra byte lets the caller reach EOF without growing again
	}
	return next
}

// readFullBody reads the entire request body into ex.body. It fails if the body exceeds limit bytes.
func (ex *exchange) readFullBody(limit int64) error {
	announced := ex.c.body.Length
	if announced > limit {
		return bodyTooLargeError(limit)
	}
	ex.pooledBody = bodyBufferPool.Get().(*[]byte)
	b := (*ex.pooledBody)[:0]
	if cap(b) > maxInlineBodyBytes {
		if err := ex.reserveBodyMemory(int64(cap(b))); err != nil {
			return err
		}
	}
	for {
		if len(b) == cap(b) {
			size := nextBodyCapacity(cap(b), announced)
			if err := ex.reserveBodyMemory(int64(size)); err != nil {
				return err
			}
			b = append(make([]byte, 0, size), b...)
		}
		n, err := ex.c.readBody(b[len(b):cap(b)])
		b = b[:len(b)+n]
		*ex.pooledBody = b
		switch {
		case err == io.EOF:
			ex.body, ex.bodyComplete = b, true
			return nil
		case err != nil:
			return err
		case int64(len(b)) > limit:
			return bodyTooLargeError(limit)
		}
	}
}

// forwardWithRetries forwards the request to a replica. After a failure, it tries other replicas as
// long as a retry is safe.
func (ex *exchange) forwardWithRetries() error {
	if by := ex.route.affinity; !by.isDisabled() {
		ex.pickReq.ClientHash = by.clientHash(&ex.c.req, ex.c.remoteHost)
		ex.pickReq.Pin = positiveOrDefault(ex.pickReq.Pin, by.pinFromCookie(&ex.c.req, ex.route.Name))
	}
	if err := ex.readMinWeights(); err != nil {
		return err
	}
	ex.setDeadline()
	if s := ex.route.svc; !s.quarantine.isEmpty() && ex.isRetryable() {
		ex.blamedCrashes = s.quarantine.crashCount(ex.fingerprint(), ex.arrived)
		ex.pickReq.WasSuspected = s.quarantine.wasSuspected(ex.fingerprint())
	}
	for {
		if err := ex.checkQuarantine(); err != nil {
			return err
		}
		r, err := ex.route.svc.acquireReplica(ex)
		if errors.Is(err, errQuarantinedInQueue) {
			continue // checkQuarantine waits for the final verdict
		}
		if err != nil {
			return err
		}
		ex.learnModelName(r)
		ex.hedgeAt = ex.hedgeStartTime()
		err = ex.tryReplica(r, nil)
		if ex.hedge != nil {
			err = ex.finishHedge(err)
		}
		if ex.responseEnded {
			return nil
		}
		if errors.Is(err, errAdapterNotLoaded) {
			continue
		}
		var f *replicaError
		if !errors.As(err, &f) {
			return err
		}
		if f.connBroken {
			ex.brokenConns++
		}
		if ex.responseStarted || f.connBroken && (!ex.isRetryable() || ex.brokenConns == maxBrokenConns) {
			return f.clientError()
		}
		ex.tried = append(ex.tried, r.id)
	}
}

func (ex *exchange) setDeadline() {
	ex.deadline = ex.arrived.Add(millisOrDefault(ex.route.Service.GetTraffic().GetRequestMs(), defaultRequestTimeout))
}

// isRetryable reports whether the request may be sent again after a replica may already have
// received it.
func (ex *exchange) isRetryable() bool {
	return ex.bodyComplete && (ex.isModelAPI || ex.c.req.IsIdempotent())
}

// remainingQueueTime returns how much longer the request may wait for a replica.
func (ex *exchange) remainingQueueTime() time.Duration {
	fallback := ex.g.queueTimeout
	if ex.route.Service.GetReplicasMin() == 0 {
		fallback = coldStartQueueTimeout
	}
	return time.Until(ex.arrived.Add(millisOrDefault(ex.route.Service.GetTraffic().GetQueueMs(), fallback)))
}

// tryReplica makes one attempt on r, releases r and reports the outcome to the service. If started
// is not nil, the request has already been sent on that connection and the response has begun. A
// returned *replicaError means that another replica may succeed.
func (ex *exchange) tryReplica(r *replica, started *upstreamConn) error {
	ex.beginAttempt(r)
	ex.meter.Reset(openai.FormatOf(ex.endpoint))
	err := ex.proxyViaPool(r.pool, started)
	var f *replicaError
	failed := errors.As(err, &f) || err == nil && isReplicaErrorStatus(ex.status)
	o := balance.Outcome{Elapsed: time.Since(ex.pickReq.Now), Responded: !ex.firstByteAt.IsZero(), Failed: failed, Exited: ex.recordCrashEvidence(r, f, failed)}
	o.Unresponsive = err != nil && (!failed || errors.Is(err, errReplicaUnresponsive)) && ex.isAwaitingFirstContent()
	if o.Unresponsive {
		o.Responded, o.Failed = false, false
	} else if o.Responded {
		o.FirstToken = positiveOrDefault(ex.firstContentAt.Sub(ex.pickReq.Now), o.Elapsed)
	}
	c := replicaCounters{completed: 1}
	if failed {
		c.failed = 1
	}
	if o.Responded {
		c.firstByte = ex.firstByteAt.Sub(ex.arrived)
	}
	var used openai.TokenUsage
	if ex.isModelAPI && (err == nil || ex.responseStarted) {
		used = ex.meter.UsageOrEstimate(ex.pickReq.Tokens)
		c.completionTokens = used.Completion
	}
	ex.route.svc.releaseReplica(r, ex.pickReq, o, c)
	if err == nil || ex.responseStarted {
		ex.g.chargeUsage(ex, used.Prompt, used.Completion)
	}
	return err
}

// proxyViaPool sends the request over a connection from p and relays the response. If the replica
// closed the pooled connection while it was idle, proxyViaPool immediately retries on a new
// connection.
func (ex *exchange) proxyViaPool(p *connPool, started *upstreamConn) error {
	fresh, asked := !ex.isRetryable(), false
	for {
		l := started
		if l == nil {
			var err error
			if l, err = p.get(fresh); err != nil {
				return &replicaError{connBroken: asked, message: "cannot connect to any replica", err: err}
			}
		}
		if !ex.setUpstream(l) {
			l.close()
			return errClientGone
		}
		var err error
		if started == nil {
			err = ex.sendAndRelay(l)
		} else {
			ex.firstByteAt = time.Now()
			err = ex.readAndRelayResponse(l)
		}
		ex.setUpstream(nil)
		if err == nil && !l.resp.Close && l.remaining.IsEmpty() && l.r == l.w {
			p.put(l)
			return nil
		}
		l.close()
		if ex.c.isDisconnected() {
			return errClientGone
		}
		if l.reused && errors.Is(err, errIdleConnClosed) {
			fresh, asked = true, true // if the new dial fails, this request may have crashed the replica
			continue
		}
		return err
	}
}

// setUpstream registers l as the connection that abortUpstream closes. It returns false if the
// client has already disconnected.
func (ex *exchange) setUpstream(l *upstreamConn) bool {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	ex.upstream = l
	return !ex.c.isDisconnected()
}

// abortUpstream closes the request's upstream connections, which makes the engines cancel the
// request.
func (ex *exchange) abortUpstream() {
	ex.mu.Lock()
	defer ex.mu.Unlock()
	if ex.upstream != nil {
		_ = ex.upstream.nc.Close()
	}
	if ex.hedge != nil && ex.hedge.upstream != nil {
		_ = ex.hedge.upstream.nc.Close()
	}
}

// fillUpstreamBuffer reads more response bytes from the replica. Whenever the read deadline
// expires, it hedges the request if a hedge is due and starts the disconnect watcher. Fast
// responses therefore avoid the cost of the watcher.
func (ex *exchange) fillUpstreamBuffer(l *upstreamConn) error {
	for {
		n, err := l.nc.Read(l.buf[l.w:])
		l.w += n
		if n > 0 {
			if ex.firstByteAt.IsZero() {
				ex.firstByteAt = time.Now()
			}
			if ex.hedge != nil && !ex.hedge.claimWin(primaryWon) {
				return errHedgeWon
			}
			return nil
		}
		if ex.hedge != nil && ex.hedge.winner.Load() == hedgeWon {
			return errHedgeWon
		}
		if err == nil || !isTimeout(err) {
			return errOrEOF(err)
		}
		now := time.Now()
		if !now.Before(ex.deadline) {
			return errRequestTimeout
		}
		next, err := ex.hedgeIfDue(l.nc, now)
		if err != nil {
			return err
		}
		_ = l.nc.SetReadDeadline(next)
		ex.c.watchDisconnect(ex.abortUpstream)
	}
}

// sendAndRelay sends the request to the replica and relays the response.
func (ex *exchange) sendAndRelay(l *upstreamConn) error {
	sendErr := ex.sendRequest(l)
	var apiErr *openai.Error
	if errors.Is(sendErr, errClientGone) || errors.As(sendErr, &apiErr) {
		return sendErr
	}
	_ = l.nc.SetReadDeadline(time.Now().Add(disconnectWatchDelay))
	err := ex.readAndRelayResponse(l)
	if sendErr != nil { // the replica may have responded before reading the whole request
		l.resp.Close = true
	}
	return err
}

// readAndRelayResponse reads the replica's response and relays it to the client.
func (ex *exchange) readAndRelayResponse(l *upstreamConn) error {
	if err := ex.readResponseHead(l); err != nil {
		return err
	}
	if l.resp.Status == 101 {
		return ex.tunnelUpgraded(l)
	}
	return ex.relayResponseBody(l)
}

// readResponseHead reads the final response head into l.resp. It skips informational (1xx)
// responses other than a requested protocol upgrade.
func (ex *exchange) readResponseHead(l *upstreamConn) error {
	for {
		scanned := 0
		for {
			end, next, err := http1.FindHeadEnd(l.buf[l.r:l.w], scanned)
			if err != nil {
				return malformedResponseError(err)
			}
			scanned = next
			if end > 0 {
				if err := l.resp.Parse(l.buf[l.r:l.r+end], string(ex.c.req.Method)); err != nil {
					return malformedResponseError(err)
				}
				l.r += end
				break
			}
			if l.w == len(l.buf) {
				return malformedResponseError(errors.New("the response headers are too large"))
			}
			if err := ex.fillUpstreamBuffer(l); err != nil {
				return ex.classifyReadError(l, err)
			}
		}
		l.remaining, l.chunks = l.resp.Body, http1.ChunkDecoder{}
		if l.resp.Status >= 200 || l.resp.Status == 101 && len(ex.c.req.Upgrade) > 0 {
			return nil
		}
		if l.resp.Status == 101 {
			return malformedResponseError(errors.New("the replica switched protocols, although the request did not ask for an upgrade"))
		}
	}
}

// classifyReadError converts an error from reading the response into the error of the attempt.
func (ex *exchange) classifyReadError(l *upstreamConn, err error) error {
	switch {
	case errors.Is(err, errRequestTimeout):
		return requestTimeoutError()
	case errors.Is(err, errHedgeWon):
		return err
	case errors.Is(err, errReplicaUnresponsive):
		return &replicaError{message: "no replica is responding", err: err}
	case l.reused && l.w == 0 && ex.hedge == nil:
		return errIdleConnClosed
	}
	return &replicaError{connBroken: true, message: "the replica closed the connection before responding", err: err}
}
