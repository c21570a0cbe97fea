package http1

import "bytes"

// Request is a parsed request head. A Request can be reused by calling Parse again.
type Request struct {
	messageHead
	Method          []byte
	Target          []byte // a path that starts with "/", or "*"
	Host            []byte
	IsHTTP10        bool   // the request uses HTTP/1.0
	Upgrade         []byte // protocol that the client requests to upgrade to, if any
	ExpectsContinue bool   // the client waits for 100 Continue before sending the body
	ID              []byte // X-Request-Id; empty if absent or invalid
	Origin          []byte // Origin header, if any
}

// maxRequestIDBytes is the maximum length of a client-supplied request ID. Longer IDs are ignored.
const maxRequestIDBytes = 128

// Parse parses a complete request head, as delimited by FindHeadEnd. The resulting slices point
// into b.
func (r *Request) Parse(b []byte) error {
	first, rest := cutLine(b)
	if err := r.parseRequestLine(first); err != nil {
		return err
	}
	if err := r.parseFields(rest); err != nil {
		return err
	}
	if r.IsHTTP10 {
		if r.transferEncodingCount > 0 {
			return protocolErrorf(400, "HTTP/1.0 does not support Transfer-Encoding")
		}
		r.Close = r.Close || !r.keepAlive
	}
	r.Upgrade, r.ExpectsContinue, r.Origin, r.ID = nil, false, nil, nil
	hosts := 0
	for _, f := range r.Fields {
		switch f.Kind {
		case FieldHost:
			hosts++
			if len(f.Value) > 0 && !isValidHost(f.Value) {
				return protocolErrorf(400, "invalid Host header: must be HOST or HOST:PORT")
			}
			if len(r.Host) == 0 { // the host of an absolute target takes precedence
				r.Host = f.Value
			}
		case FieldRequestID:
			if len(f.Value) <= maxRequestIDBytes && isVisibleASCII(f.Value) {
				r.ID = f.Value
			}
		case FieldOrigin:
			r.Origin = f.Value
		case FieldUpgrade:
			if r.wantsUpgrade {
				r.Upgrade = f.Value
			}
		case FieldExpect:
			if !equalFoldASCII(f.Value, "100-continue") {
				return protocolErrorf(417, "unsupported Expect header: only 100-continue is supported")
			}
			r.ExpectsContinue = !r.IsHTTP10
		}
	}
	if hosts > 1 || hosts == 0 && !r.IsHTTP10 {
		return protocolErrorf(400, "the request must have exactly one Host header")
	}
	return nil
}

func (r *Request) parseRequestLine(l []byte) error {
	method, rest, ok := bytes.Cut(l, []byte(" "))
	target, version, ok2 := bytes.Cut(rest, []byte(" "))
	if !ok || !ok2 || !isToken(method) {
		return protocolErrorf(400, "invalid request line: must be METHOD TARGET HTTP/1.1")
	}
	switch string(version) {
	case "HTTP/1.1":
		r.IsHTTP10 = false
	case "HTTP/1.0":
		r.IsHTTP10 = true
	default:
		if bytes.HasPrefix(version, []byte("HTTP/")) {
			return protocolErrorf(505, "unsupported HTTP version; use HTTP/1.1")
		}
		return protocolErrorf(400, "invalid request line: must be METHOD TARGET HTTP/1.1")
	}
	for _, c := range target {
		if c <= ' ' || c >= 0x7f {
			return protocolErrorf(400, "the request URL contains a character that must be percent-encoded (%%XX)")
		}
	}
	r.Method, r.Host = method, nil
	return r.parseTarget(target)
}

// parseTarget sets Target from the request target. An absolute URL, the form that clients send to
// proxies, also sets Host.
func (r *Request) parseTarget(t []byte) error {
	r.Target = t
	if bytes.HasPrefix(t, []byte("/")) || string(t) == "*" && string(r.Method) == "OPTIONS" {
		return nil
	}
	for _, scheme := range []string{"http://", "https://"} {
		if len(t) <= len(scheme) || !equalFoldASCII(t[:len(scheme)], scheme) {
			continue
		}
		t = t[len(scheme):]
		slash := bytes.IndexByte(t, '/')
		if slash < 0 || !isValidHost(t[:slash]) {
			break
		}
		r.Host, r.Target = t[:slash], t[slash:]
		return nil
	}
	return protocolErrorf(400, "the request target is not a valid URL path")
}

// IsIdempotent reports whether the request method is idempotent, so that the request can safely be
// sent twice.
func (r *Request) IsIdempotent() bool {
	switch string(r.Method) {
	case "GET", "HEAD", "OPTIONS", "PUT", "DELETE", "TRACE":
		return true
	}
	return false
}

// isVisibleASCII reports whether b is non-empty and contains only printable ASCII characters other
// than space.
func isVisibleASCII(b []byte) bool {
	for _, c := range b {
		if c <= ' ' || c >= 0x7f {
			return false
		}
	}
	return len(b) > 0
}
