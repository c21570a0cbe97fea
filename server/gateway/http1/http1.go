// Package http1 parses HTTP/1.1 message heads and body framing for a proxy (RFC 9112). It rejects
// any message that two parsers could interpret differently, because such differences enable request
// smuggling. Parsed values point into the caller's buffer and are not copied.
//
// The package does no I/O. It does not support HTTP/2, and it discards trailers.
package http1

import (
	"bytes"
	"fmt"
)

// maxHeaderFields is the maximum number of header fields in a message.
const maxHeaderFields = 128

// Error describes an invalid message. For a request, Status is the status code to respond with.
type Error struct {
	Status int
	Text   string // description without a trailing period
}

func (e *Error) Error() string { return e.Text }

func protocolErrorf(status int, format string, args ...any) *Error {
	return &Error{Status: status, Text: fmt.Sprintf(format, args...)}
}

// Field is one header field. Name keeps its original case.
type Field struct {
	Name, Value []byte
	Kind        FieldKind
}

// FieldKind classifies the header fields that a proxy treats specially.
type FieldKind uint8

// Field kinds. FieldHopByHop fields apply to a single connection and are never forwarded.
const (
	FieldOther FieldKind = iota
	FieldHopByHop
	FieldHost
	FieldContentLength
	FieldContentType
	FieldAuthorization
	FieldConnection
	FieldTransferEncoding
	FieldUpgrade
	FieldExpect
	FieldLocation
	FieldForwardedFor // X-Forwarded-For
	FieldForwardedOther
	FieldOrigin
	FieldAcceptEncoding
	FieldContentEncoding
	FieldAPIKey // X-API-Key and Api-Key
	FieldHedge  // X-Llmos-Hedge, the client's opt-in to hedged requests
	FieldRequestID
)

var kindsByName = map[string]FieldKind{
	"keep-alive": FieldHopByHop, "proxy-connection": FieldHopByHop, "te": FieldHopByHop, "trailer": FieldHopByHop, "proxy-authorization": FieldHopByHop,
	"proxy-authenticate": FieldHopByHop, "http2-settings": FieldHopByHop,
	"host": FieldHost, "content-length": FieldContentLength, "content-type": FieldContentType, "authorization": FieldAuthorization,
	"connection": FieldConnection, "transfer-encoding": FieldTransferEncoding, "upgrade": FieldUpgrade, "expect": FieldExpect,
	"location": FieldLocation, "x-forwarded-for": FieldForwardedFor, "x-forwarded-host": FieldForwardedOther,
	"x-forwarded-proto": FieldForwardedOther, "x-forwarded-prefix": FieldForwardedOther, "forwarded": FieldForwardedOther, "origin": FieldOrigin,
	"accept-encoding": FieldAcceptEncoding, "content-encoding": FieldContentEncoding, "x-api-key": FieldAPIKey, "api-key": FieldAPIKey,
	"x-llmos-hedge": FieldHedge, "x-request-id": FieldRequestID,
}

// KindSet is a bit set of FieldKind values.
type KindSet uint32

// NewKindSet returns a set that contains kinds.
func NewKindSet(kinds ...FieldKind) (s KindSet) {
	for _, k := range kinds {
		s |= 1 << k
	}
	return s
}

// Has reports whether s contains k.
func (s KindSet) Has(k FieldKind) bool { return s&(1<<k) != 0 }

// HopByHopKinds contains the kinds that a proxy generates itself or never forwards.
var HopByHopKinds = NewKindSet(FieldHopByHop, FieldConnection, FieldUpgrade, FieldTransferEncoding, FieldContentLength)

// AppendFields appends fields to b, skipping the kinds in except.
func AppendFields(b []byte, fields []Field, except KindSet) []byte {
	for _, f := range fields {
		if !except.Has(f.Kind) {
			b = AppendField(b, f.Name, f.Value)
		}
	}
	return b
}

// AppendField appends one header line to b.
func AppendField[N, V []byte | string](b []byte, name N, value V) []byte {
	b = append(b, name...)
	b = append(b, ": "...)
	b = append(b, value...)
	return append(b, "\r\n"...)
}

// maxKnownNameLen is the length of the longest name in kindsByName.
const maxKnownNameLen = len("proxy-authorization")

type namedKind struct {
	name []byte
	kind FieldKind
}

// kindsByLength indexes kindsByName by name length. Each length has few names, so most unknown
// fields are ruled out by comparing the first letter.
var kindsByLength = func() (named [maxKnownNameLen + 1][]namedKind) {
	for name, kind := range kindsByName { // unordered: at most one name matches a field
		named[len(name)] = append(named[len(name)], namedKind{[]byte(name), kind})
	}
	return named
}()

func classifyFieldName(name []byte) FieldKind {
	if len(name) > maxKnownNameLen {
		return FieldOther
	}
	for _, k := range kindsByLength[len(name)] {
		if name[0]|0x20 == k.name[0] && equalFoldASCII(name, k.name) {
			return k.kind
		}
	}
	return FieldOther
}

// Framing describes how the end of a message body is determined. The zero value means that there is
// no body.
type Framing struct {
	Length     int64 // in bytes
	Chunked    bool
	UntilClose bool // the response body ends when the connection closes
}

// IsEmpty reports whether the message has no body.
func (f Framing) IsEmpty() bool { return f == Framing{} }

// FindHeadEnd searches b for the empty line that ends a message head, starting at offset from. If
// the head is complete, end is its length including the empty line. Otherwise, end is 0 and the
// caller passes next as from once more data has arrived. A line that does not end with CRLF is an
// error.
func FindHeadEnd(b []byte, from int) (end, next int, err error) {
	for from < len(b) {
		i := bytes.IndexByte(b[from:], '\n')
		if i < 0 {
			return 0, from, nil
		}
		i += from
		if i == 0 || b[i-1] != '\r' {
			return 0, 0, protocolErrorf(400, "an HTTP header line does not end with CRLF")
		}
		if i == from+1 && from > 0 { // empty line
			return i + 1, i + 1, nil
		}
		from = i + 1
	}
	return 0, from, nil
}

// messageHead holds the parts that request and response heads have in common.
type messageHead struct {
	Fields []Field
	Close  bool // the connection must not be reused
	Body   Framing

	keepAlive             bool // Connection contains "keep-alive"
	wantsUpgrade          bool // Connection contains "upgrade"
	contentLengthCount    int
	transferEncodingCount int
	hasConnectionOptions  bool // Connection lists additional hop-by-hop fields
}

// cutLine splits off the first line, without CRLF, from a head that FindHeadEnd has validated.
func cutLine(b []byte) (first, rest []byte) {
	i := bytes.IndexByte(b, '\n')
	return b[:i-1], b[i+1:]
}

func (h *messageHead) parseFields(b []byte) error {
	*h = messageHead{Fields: h.Fields[:0]}
	for {
		var l []byte
		l, b = cutLine(b)
		if len(l) == 0 {
			break
		}
		if len(h.Fields) == maxHeaderFields {
			return protocolErrorf(431, "too many HTTP headers; the limit is %d", maxHeaderFields)
		}
		f, err := parseField(l)
		if err != nil {
			return err
		}
		if err := h.applyFramingField(f); err != nil {
			return err
		}
		h.Fields = append(h.Fields, f)
	}
	if h.hasConnectionOptions {
		h.markHopByHopFields()
	}
	if h.transferEncodingCount == 0 {
		return nil
	}
	if h.contentLengthCount > 0 {
		return protocolErrorf(400, "the Content-Length and Transfer-Encoding headers cannot be used together")
	}
	return h.applyTransferEncoding()
}

// applyTransferEncoding accepts a single Transfer-Encoding field whose value is "chunked". If
// chunked is not the final coding, the length of the body is unknown (RFC 9112, section 6.3).
func (h *messageHead) applyTransferEncoding() error {
	endsChunked, otherCodings := false, false
	for _, f := range h.Fields {
		if f.Kind != FieldTransferEncoding {
			continue
		}
		if h.transferEncodingCount == 1 && equalFoldASCII(f.Value, "chunked") {
			h.Body.Chunked = true
			return nil
		}
		for coding := range commaSeparatedTokens(f.Value) {
			endsChunked = equalFoldASCII(coding, "chunked")
			otherCodings = otherCodings || !endsChunked
		}
	}
	if endsChunked && otherCodings {
		return protocolErrorf(501, "chunked is the only supported Transfer-Encoding")
	}
	return protocolErrorf(400, "Transfer-Encoding must be chunked, and must appear once")
}

// equalFoldASCII reports whether a and b are equal, ignoring the case of ASCII letters.
// bytes.EqualFold would also match the Kelvin sign with "k" and the long s with "s".
func equalFoldASCII[T []byte | string](a []byte, b T) bool {
	if len(a) != len(b) {
		return false
	}
	for i, c := range a {
		if lower := c | 0x20; c != b[i] && (lower != b[i]|0x20 || lower < 'a' || lower > 'z') {
			return false
		}
	}
	return true
}

func parseField(l []byte) (Field, error) {
	if l[0] == ' ' || l[0] == '\t' {
		return Field{}, protocolErrorf(400, "HTTP headers that are folded across multiple lines are not supported")
	}
	colon := bytes.IndexByte(l, ':')
	if colon <= 0 {
		return Field{}, protocolErrorf(400, "an HTTP header line has no header name")
	}
	name, value := l[:colon], trimSpaceAndTab(l[colon+1:])
	if !isToken(name) {
		return Field{}, protocolErrorf(400, "an HTTP header name contains an invalid character")
	}
	for _, c := range value {
		if c < ' ' && c != '\t' || c == 0x7f {
			return Field{}, protocolErrorf(400, "the HTTP header %s contains a control character", name)
		}
	}
	return Field{Name: name, Value: value, Kind: classifyFieldName(name)}, nil
}

// applyFramingField updates the body framing and connection options from f.
func (h *messageHead) applyFramingField(f Field) error {
	switch f.Kind {
	case FieldContentLength:
		n, ok := parseLength(f.Value)
		if !ok {
			return protocolErrorf(400, "the Content-Length header is not a valid number")
		}
		h.Body.Length = n
		if h.contentLengthCount++; h.contentLengthCount > 1 {
			return protocolErrorf(400, "duplicate Content-Length header")
		}
	case FieldTransferEncoding:
		h.transferEncodingCount++
	case FieldConnection:
		for token := range commaSeparatedTokens(f.Value) {
			switch {
			case equalFoldASCII(token, "close"):
				h.Close = true
			case equalFoldASCII(token, "keep-alive"):
				h.keepAlive = true
			case equalFoldASCII(token, "upgrade"):
				h.wantsUpgrade = true
			default:
				h.hasConnectionOptions = true
			}
		}
	}
	return nil
}

// markHopByHopFields marks the fields that the Connection header lists as hop-by-hop. Only unknown
// fields and forwarding fields can be marked, so that a sender cannot remove fields such as Host or
// Content-Length.
func (h *messageHead) markHopByHopFields() {
	for _, c := range h.Fields {
		if c.Kind != FieldConnection {
			continue
		}
		for token := range commaSeparatedTokens(c.Value) {
			for i, f := range h.Fields {
				if (f.Kind == FieldOther || f.Kind == FieldForwardedFor || f.Kind == FieldForwardedOther) && equalFoldASCII(token, f.Name) {
					h.Fields[i].Kind = FieldHopByHop
				}
			}
		}
	}
}

// commaSeparatedTokens returns an iterator over the non-empty elements of a comma-separated list.
func commaSeparatedTokens(list []byte) func(func([]byte) bool) {
	return func(yield func([]byte) bool) {
		for len(list) > 0 {
			token, rest, _ := bytes.Cut(list, []byte(","))
			list = rest
			if token = trimSpaceAndTab(token); len(token) > 0 && !yield(token) {
				return
			}
		}
	}
}

// trimSpaceAndTab removes leading and trailing spaces and tabs. bytes.TrimSpace would also remove
// characters that HTTP does not treat as whitespace.
func trimSpaceAndTab(b []byte) []byte {
	for len(b) > 0 && (b[0] == ' ' || b[0] == '\t') {
		b = b[1:]
	}
	for len(b) > 0 && (b[len(b)-1] == ' ' || b[len(b)-1] == '\t') {
		b = b[:len(b)-1]
	}
	return b
}

// maxLengthDigits keeps a length below 2^63.
const maxLengthDigits = 18

func parseLength(b []byte) (int64, bool) {
	if len(b) == 0 || len(b) > maxLengthDigits {
		return 0, false
	}
	n := int64(0)
	for _, c := range b {
		if c < '0' || c > '9' {
			return 0, false
		}
		n = n*10 + int64(c-'0')
	}
	return n, true
}

var tokenChars = func() (t [256]bool) {
	for c := '0'; c <= '9'; c++ {
		t[c] = true
	}
	for c := 'a'; c <= 'z'; c++ {
		t[c], t[c-'a'+'A'] = true, true
	}
	for _, c := range "!#$%&'*+-.^_`|~" {
		t[c] = true
	}
	return t
}()

func isToken(b []byte) bool {
	for _, c := range b {
		if !tokenChars[c] {
			return false
		}
	}
	return len(b) > 0
}
