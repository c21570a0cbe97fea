package gateway

import (
	"bytes"
	"errors"
	"io"
	"net"
	"slices"
	"strconv"
	"time"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// Request headers that are dropped or rewritten before a request is forwarded to a replica.
var (
	modelAPIDroppedHeaders     = http1.HopByHopKinds | http1.NewKindSet(http1.FieldHost, http1.FieldExpect, http1.FieldAuthorization, http1.FieldAPIKey, http1.FieldOrigin, http1.FieldRequestID)
	plainServiceDroppedHeaders = http1.HopByHopKinds | http1.NewKindSet(http1.FieldHost, http1.FieldExpect, http1.FieldForwardedFor, http1.FieldForwardedOther, http1.FieldRequestID)
)

// sendRequest sends the request to the replica. An *openai.Error or errClientGone indicates a
// problem with the client. After any other error, the replica may still have sent a response.
func (ex *exchange) sendRequest(l *upstreamConn) error {
	if ex.bodyComplete && (len(ex.body) > maxInlineBodyBytes || ex.modelForReplica(ex.replica) != nil) {
		parts := ex.requestBuffers(ex.c.out[:0], ex.replica)
		ex.c.out = parts[0][:0]
		_ = l.nc.SetWriteDeadline(time.Now().Add(upstreamWriteTimeout))
		_, err := parts.WriteTo(l.nc)
		_ = l.nc.SetWriteDeadline(time.Time{})
		return err
	}
	b := ex.appendUpstreamHead(ex.c.out[:0], ex.replica, len(ex.body))
	ex.c.out = b[:0]
	if !ex.bodyComplete {
		return ex.streamRequestBody(l, b)
	}
	b = append(b, ex.body...)
	ex.c.out = b[:0]
	_, err := l.nc.Write(b)
	return err
}

// requestBuffers returns the head and the buffered body of the request for r. The head is appended to b.
func (ex *exchange) requestBuffers(b []byte, r *replica) net.Buffers {
	model := ex.modelForReplica(r)
	if model == nil {
		return net.Buffers{ex.appendUpstreamHead(b, r, len(ex.body)), ex.body}
	}
	body, length := ex.modelReq.ReplaceModel(ex.body, model), 0
	for _, part := range body {
		length += len(part)
	}
	return append(net.Buffers{ex.appendUpstreamHead(b, r, length)}, body...)
}

// appendUpstreamHead appends the head of the request for r. bodyLength applies to a buffered body.
func (ex *exchange) appendUpstreamHead(b []byte, r *replica, bodyLength int) []byte {
	req, to := &ex.c.req, r.endpoint.Load()
	b = append(b, req.Method...)
	b = append(b, ' ')
	b = append(b, ex.stripPathPrefix(req.Target)...)
	b = append(b, " HTTP/1.1\r\n"...)
	var dropped http1.KindSet
	if ex.decompressed {
		dropped |= http1.NewKindSet(http1.FieldContentEncoding)
	}
	if ex.isModelAPI || ex.isControl || ex.engineRoute.ShowsModelPath { // the gateway reads the response
		dropped |= http1.NewKindSet(http1.FieldAcceptEncoding)
	}
	if to.EngineKey != "" && !ex.hasServiceCredential() {
		dropped |= http1.NewKindSet(http1.FieldAuthorization, http1.FieldAPIKey)
		b = append(append(append(b, "Authorization: Bearer "...), to.EngineKey...), "\r\n"...)
	}
	if (ex.isModelAPI || ex.isControl && len(req.Upgrade) == 0) && len(ex.pathPrefix) == 0 {
		b = http1.AppendField(b, "Host", to.Addr)
		b = http1.AppendFields(b, req.Fields, modelAPIDroppedHeaders|dropped)
	} else {
		b = http1.AppendField(b, "Host", req.Host)
		b = ex.appendForwardedHeaders(b, plainServiceDroppedHeaders|dropped)
	}
	b = ex.c.appendRequestID(b)
	switch {
	case !ex.bodyComplete && req.Body.Chunked:
		b = append(b, "Transfer-Encoding: chunked\r\n"...)
	case !ex.bodyComplete:
		b = appendContentLength(b, req.Body.Length)
	case bodyLength > 0 || !req.IsIdempotent():
		b = appendContentLength(b, int64(bodyLength))
	}
	if len(req.Upgrade) > 0 && !ex.isModelAPI {
		b = append(b, "Connection: Upgrade\r\n"...)
		b = http1.AppendField(b, "Upgrade", req.Upgrade)
	}
	return append(b, "\r\n"...)
}

// hasServiceCredential reports whether the client sent its own credential for the service with a request
// other than a model request, such as SGLang's admin key.
func (ex *exchange) hasServiceCredential() bool {
	return !ex.isModelAPI && len(ex.pathPrefix) > 0 && ex.caller.keyHeader != http1.FieldAuthorization &&
		slices.ContainsFunc(ex.c.req.Fields, func(f http1.Field) bool { return f.Kind == http1.FieldAuthorization })
}

// appendForwardedHeaders appends the client's headers and the X-Forwarded-* headers for a plain
// service. The header that carried the llmos API key is omitted.
func (ex *exchange) appendForwardedHeaders(b []byte, dropped http1.KindSet) []byte {
	req := &ex.c.req
	from := ex.c.remoteHost
	for _, f := range req.Fields {
		switch {
		case f.Kind == http1.FieldForwardedFor: // set by a load balancer in front of the gateway
			from = string(f.Value) + ", " + ex.c.remoteHost
		case dropped.Has(f.Kind), (f.Kind == http1.FieldAuthorization || f.Kind == http1.FieldAPIKey) && ex.caller.keyHeader == f.Kind:
		default:
			b = http1.AppendField(b, f.Name, f.Value)
		}
	}
	proto := "http"
	if ex.c.isTLS && !ex.c.isForwarded {
		proto = "https"
	}
	b = http1.AppendField(b, "X-Forwarded-For", from)
	b = http1.AppendField(b, "X-Forwarded-Proto", proto)
	b = http1.AppendField(b, "X-Forwarded-Host", req.Host)
	return http1.AppendField(b, "X-Forwarded-Prefix", ex.pathPrefix)
}

// streamRequestBody sends head and then streams a request body that is not fully buffered.
func (ex *exchange) streamRequestBody(l *upstreamConn, head []byte) error {
	_ = l.nc.SetWriteDeadline(time.Now().Add(upstreamWriteTimeout))
	if _, err := l.nc.Write(head); err != nil {
		return err
	}
	chunked := ex.c.req.Body.Chunked
	rest := ex.body // part that has already been read from the client
	for {
		n := copy(l.buf, rest)
		rest = rest[n:]
		var end error
		if n == 0 {
			n, end = ex.c.readBody(l.buf)
		}
		if end != nil && !errors.Is(end, io.EOF) {
			if apiErr, ok := errors.AsType[*openai.Error](end); ok {
				return apiErr
			}
			return errClientGone
		}
		if limit := maxBodyBytes(ex.route.Service); ex.c.bodyBytesRead > limit {
			return bodyTooLargeError(limit)
		}
		b := l.buf[:n]
		if chunked {
			b = ex.c.out[:0]
			if n > 0 {
				b = appendHex(b, n)
				b = append(b, "\r\n"...)
				b = append(b, l.buf[:n]...)
				b = append(b, "\r\n"...)
			}
			if end != nil {
				b = append(b, "0\r\n\r\n"...)
			}
			ex.c.out = b[:0]
		}
		if len(b) > 0 {
			_ = l.nc.SetWriteDeadline(time.Now().Add(upstreamWriteTimeout))
			if _, err := l.nc.Write(b); err != nil {
				return err
			}
		}
		if end != nil {
			return l.nc.SetWriteDeadline(time.Time{})
		}
	}
}

// stripPathPrefix removes the /services/NAME prefix from a request target.
func (ex *exchange) stripPathPrefix(target []byte) []byte { return target[len(ex.pathPrefix):] }

// rewriteLocation adds the /services/NAME prefix to an absolute path in the Location header of a
// plain service, unless the prefix is already present.
func (ex *exchange) rewriteLocation(location []byte) []byte {
	if !bytes.HasPrefix(location, []byte("/")) || bytes.HasPrefix(location, []byte("//")) || bytes.HasPrefix(location, append(ex.pathPrefix[:len(ex.pathPrefix):len(ex.pathPrefix)], '/')) {
		return location
	}
	return append(ex.pathPrefix[:len(ex.pathPrefix):len(ex.pathPrefix)], location...)
}

func appendContentLength(b []byte, n int64) []byte {
	b = append(b, "Content-Length: "...)
	b = strconv.AppendInt(b, n, 10)
	return append(b, "\r\n"...)
}

func appendHex(b []byte, n int) []byte { return strconv.AppendInt(b, int64(n), 16) }
