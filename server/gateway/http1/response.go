package http1

// Response is a parsed response head. A Response can be reused by calling Parse again.
type Response struct {
	messageHead
	Status     int
	StatusLine []byte // status code and reason phrase, such as "200 OK"
}

// Parse parses a complete response head, as delimited by FindHeadEnd. method is the method of the
// request. The resulting slices point into b. The Status of a returned Error is not meaningful,
// because the client always receives 502.
func (r *Response) Parse(b []byte, method string) error {
	first, rest := cutLine(b)
	const version = len("HTTP/1.1 ")
	if len(first) < version+3 || string(first[:7]) != "HTTP/1." || first[8] != ' ' || first[7] != '0' && first[7] != '1' {
		return protocolErrorf(502, "the response does not start with an HTTP/1.x status line")
	}
	r.StatusLine = first[version:]
	status, ok := parseLength(r.StatusLine[:3])
	if !ok || status < 100 || status > 599 || len(r.StatusLine) > 3 && r.StatusLine[3] != ' ' {
		return protocolErrorf(502, "the response has an invalid status code")
	}
	for _, c := range r.StatusLine {
		if c < ' ' && c != '\t' || c == 0x7f {
			return protocolErrorf(502, "the response status line contains a control character")
		}
	}
	r.Status = int(status)
	if err := r.parseFields(rest); err != nil {
		return err
	}
	if first[7] == '0' && (!r.keepAlive || r.Body.Chunked) { // RFC 9112, section 6.1
		r.Close = true
	}
	switch {
	case method == "HEAD" || r.Status < 200 || r.Status == 204 || r.Status == 304:
		r.Body = Framing{}
	case r.contentLengthCount == 0 && r.transferEncodingCount == 0:
		r.Body, r.Close = Framing{UntilClose: true}, true
	}
	return nil
}

// ContentLength returns the value of the Content-Length header and whether the header is present. A
// response to HEAD can have a Content-Length without a body.
func (r *Response) ContentLength() (int64, bool) {
	for _, f := range r.Fields {
		if f.Kind == FieldContentLength {
			return parseLength(f.Value)
		}
	}
	return 0, false
}
