package gateway

import (
	"bytes"
	"net/http"
	"strconv"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// writeResponse sends a response that the gateway generated itself.
func (c *clientConn) writeResponse(status int, contentType string, body []byte, fields ...http1.Field) error {
	if contentType != "" {
		fields = append(fields, http1.Field{Name: []byte("Content-Type"), Value: []byte(contentType)})
	}
	b := c.appendResponseHead(c.out[:0], status, int64(len(body)), fields)
	if string(c.req.Method) != "HEAD" {
		b = append(b, body...)
	}
	c.out = b[:0]
	return c.write(b)
}

// appendResponseHead appends the head of a gateway-generated response. A negative length means that
// the body ends when the connection closes.
func (c *clientConn) appendResponseHead(b []byte, status int, length int64, fields []http1.Field) []byte {
	b = append(b, "HTTP/1.1 "...)
	b = strconv.AppendInt(b, int64(status), 10)
	b = append(b, ' ')
	b = append(b, http.StatusText(status)...)
	b = append(b, "\r\n"...)
	for _, f := range fields {
		b = http1.AppendField(b, f.Name, f.Value)
	}
	if length < 0 {
		c.req.Close = true
	} else if status != http.StatusNoContent {
		b = appendContentLength(b, length)
	}
	b = c.g.cors.appendResponseHeaders(c.appendRequestID(b), c.req.Origin)
	return append(c.appendConnectionHeader(b), "\r\n"...)
}

// appendRequestID appends the X-Request-Id header. It generates an ID if the request does not have
// one yet.
func (c *clientConn) appendRequestID(b []byte) []byte {
	if len(c.requestID) == 0 {
		c.requestID = append(c.requestID, "req_"...)
		n := c.g.seed + c.g.requestCounter.Add(1)*requestIDMultiplier // unique, but not visibly sequential
		for range 16 {
			c.requestID = append(c.requestID, "0123456789abcdef"[n>>60])
			n <<= 4
		}
	}
	return http1.AppendField(b, "X-Request-Id", c.requestID)
}

// requestIDMultiplier scrambles the request counter. The value is odd, so all multiples are
// distinct modulo 2^64.
const requestIDMultiplier = 0x9e3779b97f4a7c15

// writeError sends an error response in the OpenAI format.
func (c *clientConn) writeError(e *openai.Error) error {
	var fields []http1.Field
	add := func(name, value string) {
		fields = append(fields, http1.Field{Name: []byte(name), Value: []byte(value)})
	}
	if e.RetryAfter > 0 {
		add("Retry-After", strconv.FormatInt(e.RetryAfterSeconds(), 10))
	}
	if e.NoRetry {
		add("X-Should-Retry", "false")
	}
	if e.Status == http.StatusUnauthorized {
		add("WWW-Authenticate", `Bearer realm="llmos"`)
		if len(c.x.pathPrefix) > 0 { // a browser prompts for the key and reuses it for subresources
			add("WWW-Authenticate", `Basic realm="llmos API key as password"`)
		}
	}
	return c.writeResponse(e.Status, "application/json", append(e.JSON(), '\n'), fields...)
}

// shouldClose reports whether the connection must be closed after the current response.
func (c *clientConn) shouldClose() bool {
	return c.req.Close || !c.isBodyReceived() || c.g.draining.Load()
}

func (c *clientConn) appendConnectionHeader(b []byte) []byte {
	switch {
	case c.shouldClose():
		c.req.Close = true // keep shouldClose consistent with the header
		return append(b, "Connection: close\r\n"...)
	case c.req.IsHTTP10:
		return append(b, "Connection: keep-alive\r\n"...)
	}
	return b
}

func hasPrefixFold(b []byte, prefix string) bool {
	return len(b) >= len(prefix) && bytes.EqualFold(b[:len(prefix)], []byte(prefix))
}
