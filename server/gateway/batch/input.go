package batch

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	maxLineBytes      = 64 << 20 // per request
	maxCustomIDBytes  = 512
	maxReportedErrors = 20 // invalid lines reported individually; the rest are only counted
	maxModels         = 100
)

// inputRequest is one parsed line of the input file.
type inputRequest struct {
	id    string
	path  string // such as /v1/chat/completions
	model string
	body  []byte // points into the line
	// editedBody, if not nil, holds the members of a body that replaces body.
	editedBody []member
}

// encodeBody returns the body to send.
func (r inputRequest) encodeBody() []byte {
	if r.editedBody != nil {
		return encodeObject(r.editedBody)
	}
	return r.body
}

// InputErrors reports the invalid lines of an input file.
type InputErrors struct {
	Lines   []*fault.Error // errors for the first invalid lines
	Omitted int            // number of further invalid lines
}

func (ie *InputErrors) Error() string {
	texts := make([]string, len(ie.Lines))
	for i, e := range ie.Lines {
		texts[i] = fmt.Sprintf("line %d: %s", e.Fault.Line, e.Fault.Message)
	}
	return strings.Join(texts, "\n")
}

// lineReader reads non-empty lines and tracks the line number.
type lineReader struct {
	r               *bufio.Reader
	lineNumber      int
	endsWithNewline bool // the last line read ended with a newline
}

func newLineReader(r io.Reader) *lineReader {
	return &lineReader{r: bufio.NewReaderSize(r, 1<<20), endsWithNewline: true}
}

func (l *lineReader) next() ([]byte, error) {
	for {
		var parts [][]byte // joined at the end, because append would copy a long line many times
		for size := 0; ; {
			part, err := l.r.ReadSlice('\n')
			if size += len(part); size > maxLineBytes {
				return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "line %d is longer than %d bytes", l.lineNumber+1, maxLineBytes)
			}
			if err == nil || errors.Is(err, io.EOF) && size > 0 {
				parts, l.endsWithNewline = append(parts, part), err == nil
				break
			}
			if !errors.Is(err, bufio.ErrBufferFull) {
				return nil, err
			}
			parts = append(parts, bytes.Clone(part))
		}
		l.lineNumber++
		if line := bytes.TrimSpace(bytes.Join(parts, nil)); len(line) > 0 {
			return line, nil
		}
	}
}

// inputSummary is the result of scanning an input file.
type inputSummary struct {
	ids         map[string]int // line number of each custom_id
	models      []string       // distinct model names, up to maxModels
	longestLine int            // in bytes
}

// scanInput reads and validates the whole input. Invalid lines are reported as *InputErrors.
func scanInput(in io.Reader, cfg *Config) (*inputSummary, error) {
	c, bad := &inputSummary{ids: map[string]int{}}, &InputErrors{}
	l := newLineReader(in)
	for {
		line, err := l.next()
		if errors.Is(err, io.EOF) {
			break
		}
		if f := (*fault.Error)(nil); errors.As(err, &f) && f.Fault.Line > 0 {
			return nil, &InputErrors{Lines: []*fault.Error{f}} // encoding error; the rest of the file is unreadable
		}
		if err != nil {
			return nil, err
		}
		req, lineErr := parseInputLine(line, cfg.Model)
		if at, taken := c.ids[req.id]; lineErr == nil && taken {
			lineErr = invalidf("duplicate custom_id %.60q: already used on line %d", req.id, at)
		}
		if lineErr == nil && cfg.Endpoint != "" && req.path != cfg.Endpoint {
			lineErr = invalidf("the request's url is %s, but the batch's endpoint is %s", req.path, cfg.Endpoint)
		}
		if lineErr == nil && len(c.ids) == cfg.MaxRequests && cfg.MaxRequests > 0 {
			return nil, invalidf("the input file has more than the limit of %d requests", cfg.MaxRequests).At("", l.lineNumber).Hint("split the file into smaller files")
		}
		if lineErr != nil {
			if len(bad.Lines) < maxReportedErrors {
				bad.Lines = append(bad.Lines, lineErr.At("", l.lineNumber))
			} else {
				bad.Omitted++
			}
			continue
		}
		c.ids[req.id], c.longestLine = l.lineNumber, max(c.longestLine, len(line))
		if len(c.models) < maxModels && !slices.Contains(c.models, req.model) {
			c.models = append(c.models, req.model)
		}
	}
	if len(bad.Lines) > 0 {
		return nil, bad
	}
	if len(c.ids) == 0 {
		return nil, invalidf("the input file contains no requests").Hint(`write one JSON request per line, such as {"custom_id": "1", "method": "POST", "url": "/v1/chat/completions", "body": {...}}`)
	}
	return c, nil
}

func invalidf(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, format, args...)
}

// parseInputLine parses and validates one input line. A non-empty model overrides the request's
// model.
func parseInputLine(line []byte, model string) (inputRequest, *fault.Error) {
	var shape struct {
		ID     *string `json:"custom_id"`
		Method string  `json:"method"`
		URL    string  `json:"url"`
	}
	var members []member
	body, err := unmarshalExcept(line, &shape, "body")
	if err == nil && body != nil {
		members, err = parseObject(body)
	}
	if err != nil {
		return inputRequest{}, invalidf("the line is not a valid JSON request: %s", strings.TrimPrefix(err.Error(), "json: "))
	}
	switch {
	case shape.ID == nil || *shape.ID == "":
		return inputRequest{}, invalidf("the request has no custom_id")
	case len(*shape.ID) > maxCustomIDBytes:
		return inputRequest{}, invalidf("the custom_id is %d bytes long; the limit is %d", len(*shape.ID), maxCustomIDBytes)
	case shape.Method != "POST" && shape.Method != "":
		return inputRequest{}, invalidf("invalid method %.20q: must be POST", shape.Method)
	case !strings.HasPrefix(shape.URL, "/v1/") || strings.ContainsAny(shape.URL, "?#% \n"):
		return inputRequest{}, invalidf("invalid url %.60q: must be an OpenAI API path, such as /v1/chat/completions", shape.URL)
	case body == nil || string(body) == "null":
		return inputRequest{}, invalidf("the request has no body")
	case string(lastValue(members, "stream")) == "true":
		return inputRequest{}, invalidf("batch requests do not support streaming; remove \"stream\": true")
	}
	req := inputRequest{id: *shape.ID, path: shape.URL, model: model, body: body}
	if model == "" {
		_ = json.Unmarshal(lastValue(members, "model"), &req.model) // a non-string model counts as missing
	}
	if req.model == "" {
		return inputRequest{}, invalidf("the request body does not specify a model")
	}
	if model != "" {
		members = append(members, member{"model", encodeString(model)})
	}
	// The gateway rejects a duplicate model or stream member.
	if unique := keepLast(keepLast(members, "model"), "stream"); model != "" || len(unique) < len(members) {
		req.editedBody = unique
	}
	return req, nil
}

// keepLast removes all members with the given key except the last one. It modifies members.
func keepLast(members []member, key string) []member {
	value := lastValue(members, key)
	if value == nil {
		return members
	}
	return append(slices.DeleteFunc(members, func(m member) bool { return m.key == key }), member{key, value})
}
