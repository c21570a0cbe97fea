package batch

import (
	"io"
	"net/http"
	"net/url"
	"strconv"

	"llmos/server/gateway/http1"
	"llmos/server/gateway/openai"
)

// ClientConn is a client connection for the duration of one request. Read returns the request body,
// and Write sends the response body.
type ClientConn interface {
	io.ReadWriter
	// WriteHead sends the response head. A negative length means that the length is unknown.
	WriteHead(status int, length int64, fields []http1.Field) error
}

// HandleRequest serves a Files or Batch API request for the API key whose ID is owner. These
// endpoints are not performance-critical, so the request is converted to net/http types. The caller
// must send a returned *openai.Error to the client.
func (s *Server) HandleRequest(c ClientConn, req *http1.Request, owner string) error {
	target, err := url.ParseRequestURI(string(req.Target))
	if err != nil {
		return openai.InvalidRequestf("", "invalid request URL: %v", err)
	}
	r := &http.Request{Method: string(req.Method), URL: target, Header: http.Header{}, Body: io.NopCloser(c)}
	for _, f := range req.Fields {
		r.Header.Add(string(f.Name), string(f.Value))
	}
	return s.routeRequest(&responseWriter{ClientConn: c, header: http.Header{}}, r, owner)
}

// responseWriter adapts a ClientConn to http.ResponseWriter, without buffering.
type responseWriter struct {
	ClientConn
	header      http.Header
	wroteHeader bool
}

func (w *responseWriter) Header() http.Header { return w.header }

func (w *responseWriter) WriteHeader(status int) {
	length, err := strconv.ParseInt(w.header.Get("Content-Length"), 10, 64)
	if err != nil {
		length = -1
	}
	var fields []http1.Field
	for name := range w.header { // unordered: header order is not significant
		if name != "Content-Length" {
			fields = append(fields, http1.Field{Name: []byte(name), Value: []byte(w.header.Get(name))})
		}
	}
	w.wroteHeader = true
	_ = w.WriteHead(status, length, fields) // the next Write returns the same error
}

func (w *responseWriter) Write(b []byte) (int, error) {
	if !w.wroteHeader {
		w.WriteHeader(http.StatusOK)
	}
	return w.ClientConn.Write(b)
}
