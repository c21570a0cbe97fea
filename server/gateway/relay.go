package gateway

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"llmos/server/gateway/balance"
	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// maxBufferedBytes limits how much of a response is held back. Larger amounts are forwarded as they
// arrive.
const maxBufferedBytes = 64 << 10

// bufferMode specifies the unit of a response that is held back until complete, so that a replica
// crash does not leave the client with a partial unit.
type bufferMode uint8

const (
	bufferNothing       bufferMode = iota
	bufferEvents                   // event stream: forward complete events
	bufferWholeResponse            // JSON: forward the complete body
)

// chooseBufferMode returns the buffer mode for resp. Only uncompressed responses to model requests are
// buffered.
func (ex *exchange) chooseBufferMode(resp *http1.Response) bufferMode {
	mode := bufferNothing
	for _, f := range resp.Fields {
		switch {
		case !ex.isModelAPI || f.Kind == http1.FieldContentEncoding:
			return bufferNothing
		case f.Kind == http1.FieldContentType && hasPrefixFold(f.Value, "text/event-stream"):
			mode = bufferEvents
		case f.Kind == http1.FieldContentType && hasPrefixFold(f.Value, "application/json"):
			mode = bufferWholeResponse
		}
	}
	return mode
}

// relayResponseBody forwards the response to the client as the body arrives. If the status calls
// for another replica, it returns an error without forwarding anything.
func (ex *exchange) relayResponseBody(l *upstreamConn) error {
	if ex.shouldRetryOverloaded(l.resp.Status) {
		return &replicaError{message: "all replicas are overloaded"}
	}
	if l.resp.Status >= 400 && ex.isModelAPI { // some engines answer invalid JSON with a server error
		if err := ex.modelReq.CheckSkippedStrings(ex.body); err != nil {
			ex.firstContentAt = time.Now()
			return err
		}
	}
	mayBeRenamed := l.resp.Status == http.StatusNotFound && ex.route.engine.HasOneModelName && ex.endpoint == responsesPath
	if ex.isControl || mayBeRenamed { // before the client sees the response and sends the next request
		ex.route.svc.expireModelLists()
	}
	if isReplicaErrorStatus(l.resp.Status) && ex.isModelAPI && ex.isRetryable() && (ex.failedReplica == nil && ex.route.svc.shouldRetryServerError(ex.replica, ex.tried, ex.pickReq.Adapter) || ex.failedReplica == ex.replica && ex.tries < maxSameReplicaTries) {
		ex.failedReplica = ex.replica
		return &replicaError{status: l.resp.Status, message: "a replica failed, and no other replica was available"}
	}
	if ex.tryNextOnNotFound && l.resp.Status == http.StatusNotFound {
		ex.firstContentAt = time.Now()
		return errNotOnReplica
	}
	if adapter := ex.pickReq.Adapter; adapter != "" && l.resp.Status == http.StatusNotFound && ex.tries < maxSameReplicaTries && ex.route.svc.forgetAdapter(ex.replica, adapter) {
		ex.firstContentAt = time.Now()
		return errAdapterNotLoaded
	}
	if isPreflight(&ex.c.req) && !hasCORSHeaders(&l.resp) { // the service does not handle CORS
		l.resp.Close, ex.status = true, http.StatusNoContent
		err := ex.servePreflight()
		ex.responseStarted, ex.responseEnded = err == nil, err == nil
		return err
	}
	mode := ex.chooseBufferMode(&l.resp)
	ex.prepareResponseHead(l)
	if !ex.isModelAPI && l.r == l.w && !l.remaining.IsEmpty() { // send the head now, because the body may take long
		if err := ex.writeResponsePart(nil, false); err != nil {
			return errClientGone
		}
	}
	for {
		part, end, err := l.readBodyPart(ex)
		if errors.Is(err, errHedgeWon) || errors.Is(err, errReplicaUnresponsive) {
			return ex.classifyReadError(l, err)
		}
		if err != nil {
			return ex.abortResponse(mode, err)
		}
		if len(ex.buffered) > 0 {
			ex.buffered = append(ex.buffered, part...)
			part = ex.buffered
		}
		n := flushableLen(part, mode, end)
		switch {
		case mode == bufferEvents:
			ex.meter.ScanEvents(part[:n])
			if !ex.prefillDone && ex.meter.Events > 0 {
				ex.prefillDone = true
				ex.route.svc.recordFirstToken(ex.replica, ex.pickReq)
			}
		case ex.isModelAPI:
			ex.meter.ScanBody(part[:n])
		}
		if ex.firstContentAt.IsZero() && (ex.prefillDone || mode != bufferEvents && len(part) > 0) {
			ex.firstContentAt = time.Now()
			if ex.storesResponse && ex.status == http.StatusOK {
				ex.g.storedResponses.add(part, responseLocation{serviceID: ex.route.JobId, replicaPin: balance.PinForReplica(ex.replica.id)})
			}
		}
		if end && mode == bufferEvents && ex.status == http.StatusOK && ex.meter.IsStreamUnfinished() { // the client would take the answer for complete
			if n = openai.CompleteEventsLen(part); n > 0 && ex.writeResponsePart(part[:n], false) != nil {
				return errClientGone
			}
			return ex.abortResponse(mode, io.ErrUnexpectedEOF)
		}
		if n > 0 || end {
			if err := ex.writeResponsePart(part[:n], end); err != nil {
				return errClientGone
			}
		}
		ex.buffered = append(ex.buffered[:0], part[n:]...)
		if end {
			ex.responseEnded = true
			return nil
		}
	}
}

// flushableLen returns how many bytes of part can be sent to the client now.
func flushableLen(part []byte, mode bufferMode, end bool) int {
	switch {
	case end || mode == bufferNothing || len(part) >= maxBufferedBytes:
		return len(part)
	case mode == bufferEvents:
		return openai.CompleteEventsLen(part)
	}
	return 0
}

// shouldRetryOverloaded reports whether status indicates an overloaded replica and the request can
// be retried on another replica.
func (ex *exchange) shouldRetryOverloaded(status int) bool {
	return ex.isModelAPI && (status == 503 || status == 429) && ex.isRetryable() && ex.route.svc.countUntriedReplicas(ex.tried, ex.pickReq.Adapter) > 1
}

// abortResponse handles a response body that the replica did not finish. A client that is reading
// an event stream receives an error event.
func (ex *exchange) abortResponse(mode bufferMode, err error) error {
	f := &replicaError{connBroken: true, message: "the replica closed the connection in the middle of the response", err: err}
	ex.status = http.StatusBadGateway
	var apiErr *openai.Error
	if errors.Is(err, errRequestTimeout) {
		apiErr = requestTimeoutError()
	} else {
		apiErr = f.clientError()
	}
	if ex.responseStarted && mode == bufferEvents && ex.framing != framingContentLength && !ex.c.isDisconnected() {
		if ex.writeResponsePart(apiErr.ServerSentEvent(openai.FormatOf(ex.endpoint)), true) != nil {
			return errClientGone
		}
		ex.responseEnded = true
	}
	if errors.Is(err, errRequestTimeout) {
		return apiErr
	}
	return f
}

// needsNoBufferingHeader reports whether resp is an event stream without an X-Accel-Buffering
// header. nginx buffers a stream unless that header disables buffering.
func needsNoBufferingHeader(resp *http1.Response) (isStream bool) {
	for _, f := range resp.Fields {
		if f.Kind == http1.FieldContentType {
			isStream = hasPrefixFold(f.Value, "text/event-stream")
		}
	}
	return isStream && !slices.ContainsFunc(resp.Fields, func(f http1.Field) bool { return strings.EqualFold(string(f.Name), "X-Accel-Buffering") })
}

// responseFraming specifies how the end of the response body is signaled to the client.
type responseFraming uint8

const (
	framingContentLength responseFraming = iota // Content-Length header
	framingChunked
	framingUntilClose // closing the connection
)

// prepareResponseHead writes the response head for the client into the output buffer.
// writeResponsePart sends the head with the first part of the body.
func (ex *exchange) prepareResponseHead(l *upstreamConn) {
	c, resp := ex.c, &l.resp
	ex.status, ex.names = resp.Status, ex.newNameReplacer(resp)
	b := append(c.out[:0], "HTTP/1.1 "...)
	b = append(b, resp.StatusLine...)
	b = append(b, "\r\n"...)
	for _, f := range resp.Fields {
		switch {
		case http1.HopByHopKinds.Has(f.Kind) || f.Kind == http1.FieldRequestID:
		case f.Kind == http1.FieldLocation && len(ex.pathPrefix) > 0:
			b = http1.AppendField(b, f.Name, ex.rewriteLocation(f.Value))
		default:
			b = http1.AppendField(b, f.Name, f.Value)
		}
	}
	if pin := balance.PinForReplica(ex.replica.id); ex.route.affinity.usesCookie() && pin != ex.pickReq.Pin {
		b = appendAffinityCookie(b, ex.route.Name, string(ex.pathPrefix), pin)
	}
	if ex.failedReplica != nil && isReplicaErrorStatus(resp.Status) { // a retry failed too, so the request itself is at fault
		b = append(b, "X-Should-Retry: false\r\n"...)
	}
	b = c.appendRequestID(ex.appendWeightsHeader(b))
	if len(c.req.Origin) > 0 && !hasCORSHeaders(resp) {
		b = ex.g.cors.appendResponseHeaders(b, c.req.Origin)
	}
	if needsNoBufferingHeader(resp) {
		b = append(b, "X-Accel-Buffering: no\r\n"...)
	}
	length, known := resp.ContentLength()
	switch {
	case l.remaining.IsEmpty() || !l.remaining.Chunked && !l.remaining.UntilClose && ex.names == nil:
		ex.framing = framingContentLength
		if known {
			b = appendContentLength(b, length)
		}
	case c.req.IsHTTP10:
		ex.framing, c.req.Close = framingUntilClose, true
	default:
		ex.framing = framingChunked
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	}
	c.out = append(c.appendConnectionHeader(b), "\r\n"...)
}

// writeResponsePart sends a part of the response body, preceded by the head on the first call.
func (ex *exchange) writeResponsePart(part []byte, end bool) error {
	if ex.names != nil {
		part = ex.names.replace(part, end)
	}
	b := ex.c.out
	if ex.framing == framingChunked {
		if len(part) > 0 {
			b = appendHex(b, len(part))
			b = append(b, "\r\n"...)
			b = append(b, part...)
			b = append(b, "\r\n"...)
		}
		if end {
			b = append(b, "0\r\n\r\n"...)
		}
	} else {
		b = append(b, part...)
	}
	ex.c.out = b[:0]
	if len(b) == 0 {
		return nil
	}
	ex.responseStarted = true
	return ex.c.write(b)
}
