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
	id   string
	path string // such as /v1/chat/completions
	body []byte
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
		var line []byte
		for {
			part, err := l.r.ReadSlice('\n')
			if line = append(line, part...); len(line) > maxLineBytes {
				return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "line %d is longer than %d bytes", l.lineNumber+1, maxLineBytes)
			}
			if err == nil || errors.Is(err, io.EOF) && len(line) > 0 {
				l.endsWithNewline = err == nil
				break
			}
			if !errors.Is(err, bufio.ErrBufferFull) {
				return nil, err
			}
		}
		l.lineNumber++
		if line = bytes.TrimSpace(line); len(line) > 0 {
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
		if m := modelFromBody(req.body); len(c.models) < maxModels && !slices.Contains(c.models, m) {
			c.models = append(c.models, m)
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
		ID     *string                    `json:"custom_id"`
		Method string                     `json:"method"`
		URL    string                     `json:"url"`
		Body   map[string]json.RawMessage `json:"body"`
	}
	if err := json.Unmarshal(line, &shape); err != nil {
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
	case shape.Body == nil:
		return inputRequest{}, invalidf("the request has no body")
	case string(shape.Body["stream"]) == "true":
		return inputRequest{}, invalidf("batch requests do not support streaming; remove \"stream\": true")
	}
	if model != "" {
		shape.Body["model"], _ = json.Marshal(model) // cannot fail for a string
	}
	body, err := json.Marshal(shape.Body)
	if err != nil {
		return inputRequest{}, invalidf("cannot encode the request body: %v", err)
	}
	if modelFromBody(body) == "" {
		return inputRequest{}, invalidf("the request body does not specify a model")
	}
	return inputRequest{id: *shape.ID, path: shape.URL, body: body}, nil
}

func modelFromBody(body []byte) string {
	var b struct {
		Model string `json:"model"`
	}
	_ = json.Unmarshal(body, &b) // body is valid JSON; a non-string model counts as missing
	return b.Model
}
