package batch

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"sync"
	"unicode/utf8"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/gateway/openai"
)

// resultLine is one line of the output file.
type resultLine struct {
	ID       string          `json:"id"`
	CustomID string          `json:"custom_id"`
	Response *resultResponse `json:"response"`
	Error    any             `json:"error"` // set only by splitOutput; Run writes no line for an unanswered request
}

type resultResponse struct {
	Status    int             `json:"status_code"`
	RequestID string          `json:"request_id"`
	Body      json.RawMessage `json:"body"`
}

// resultIDFor derives a result ID from a custom_id, so that the ID is stable across runs.
func resultIDFor(custom string) string {
	sum := sha256.Sum256([]byte(custom))
	return "batch_req_" + hex.EncodeToString(sum[:12])
}

func (l *resultLine) succeeded() bool { return l.Response != nil && l.Response.Status/100 == 2 }

// isFinal reports whether retrying the request would give the same result.
func (l *resultLine) isFinal() bool {
	return l.Response != nil && (l.Response.Status < 500 || errorCode(l.Response.Body) == openai.CodeRequestCrashesReplicas)
}

// parseResultLine decodes a line of the output file. The response body points into line.
func parseResultLine(line []byte) (a resultLine, err error) {
	response, err := unmarshalExcept(line, &a, "response")
	if err == nil && response != nil && string(response) != "null" {
		a.Response = &resultResponse{}
		a.Response.Body, err = unmarshalExcept(response, a.Response, "body")
	}
	return a, err
}

// encodeResponse returns the line of a result that has a response. encoding/json would validate and
// compact the response body again.
func (l *resultLine) encodeResponse() []byte {
	head := fmt.Appendf(nil, `{"id":%s,"custom_id":%s,"response":{"status_code":%d,"request_id":%s,"body":`,
		encodeString(l.ID), encodeString(l.CustomID), l.Response.Status, encodeString(l.Response.RequestID))
	return bytes.Join([][]byte{head, l.Response.Body, []byte(`},"error":null}` + "\n")}, nil)
}

// tokenUsage is the usage object of a response.
type tokenUsage struct {
	Prompt            int64        `json:"prompt_tokens"`
	PromptDetails     tokenDetails `json:"prompt_tokens_details"`
	Completion        int64        `json:"completion_tokens"`
	CompletionDetails tokenDetails `json:"completion_tokens_details"`

	// Field names of the Responses API.
	Input         int64        `json:"input_tokens"`
	InputDetails  tokenDetails `json:"input_tokens_details"`
	Output        int64        `json:"output_tokens"`
	OutputDetails tokenDetails `json:"output_tokens_details"`
}

type tokenDetails struct {
	Cached    int64 `json:"cached_tokens"`
	Reasoning int64 `json:"reasoning_tokens"`
}

// tokenUsage returns the token counts of the response. A response without usage counts as zero.
func (l *resultLine) tokenUsage() (u tokenUsage) {
	if l.Response != nil {
		unmarshalMember(l.Response.Body, "usage", &u)
	}
	return u
}

func (p *Progress) addTokenUsage(u tokenUsage) {
	p.PromptTokens += u.Prompt + u.Input
	p.CachedTokens += u.PromptDetails.Cached + u.InputDetails.Cached
	p.CompletionTokens += u.Completion + u.Output
	p.ReasoningTokens += u.CompletionDetails.Reasoning + u.OutputDetails.Reasoning
}

// toJSONValue returns body in compact form if body is valid JSON, and otherwise encodes body as a
// JSON string. It may modify body.
func toJSONValue(body []byte) json.RawMessage {
	if openai.ScanObject(body, func(_, _ []byte) {}) == nil || json.Valid(body) {
		return openai.CompactJSON(body)
	}
	if !utf8.Valid(body) {
		body = bytes.ToValidUTF8(body, []byte("�"))
	}
	text, _ := json.Marshal(string(body)) // cannot fail for a string
	return text
}

// outputFile is the result file. Each result is appended with a single write, so a crash can
// truncate only the last line.
type outputFile struct {
	mu        sync.Mutex
	f         *os.File
	done      map[string]bool // custom IDs with a final result; read-only after openOutput
	succeeded int             // this count and the next are as of openOutput
	failed    int
}

// openOutput opens and exclusively locks the result file, and loads the existing results. It
// removes a truncated last line and any results that a retry could improve.
func openOutput(path string, ids map[string]int) (*outputFile, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return nil, invalidf("cannot open the output file: %w", err)
	}
	if err := lockOutputFile(f, path); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	o := &outputFile{f: f, done: map[string]bool{}}
	intact, err := o.loadResults(path, ids)
	if err == nil && !intact {
		err = o.compact(path)
	}
	if err != nil {
		return nil, errors.Join(err, o.f.Close())
	}
	return o, nil
}

func lockOutputFile(f *os.File, path string) error {
	err := tryLock(f)
	if errors.Is(err, errLocked) {
		return fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "another llmos batch command is writing to %s", path).Hint("wait for that command to finish, or choose another output file with --answers")
	}
	if err != nil {
		return fmt.Errorf("cannot lock %s: %w", path, err)
	}
	return nil
}

// loadResults reads the existing results into o. intact is false if the file must be compacted,
// because a line is truncated, duplicated or not final.
func (o *outputFile) loadResults(path string, ids map[string]int) (intact bool, err error) {
	intact = true
	l, torn := newLineReader(o.f), 0
	for {
		line, err := l.next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return false, err
		}
		a, err := parseResultLine(line)
		switch {
		case torn > 0:
			return false, invalidf("line %d of %s is not a batch response", torn, path).Hint("choose another output file with --answers")
		case err != nil || a.CustomID == "":
			torn = l.lineNumber // allowed only for the last line
		case ids[a.CustomID] == 0:
			return false, invalidf("%s contains a response for custom_id %.60q, which is not in the input file", path, a.CustomID).Hint("choose another output file with --answers")
		case !a.isFinal() || o.done[a.CustomID]:
			intact = false
		case a.succeeded():
			o.done[a.CustomID] = true
			o.succeeded++
		default:
			o.done[a.CustomID] = true
			o.failed++
		}
	}
	if torn == 1 && len(o.done) == 0 && l.endsWithNewline {
		return false, invalidf("%s is not a batch output file", path).Hint("choose another output file with --answers")
	}
	return intact && torn == 0 && l.endsWithNewline, nil
}

// compact atomically replaces the file with a copy that contains only final results.
func (o *outputFile) compact(path string) error {
	old, temp := o.f, path+".new"
	next, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC|os.O_APPEND, 0o644)
	if err != nil {
		return invalidf("cannot rewrite the output file: %w", err)
	}
	o.f = next
	defer old.Close()
	if err := lockOutputFile(next, path); err != nil {
		return err
	}
	if err := o.copyFinalResults(old, next); err != nil {
		return fmt.Errorf("cannot write %s: %w", temp, err)
	}
	return o.replace(old, temp, path)
}

func (o *outputFile) copyFinalResults(from io.ReadSeeker, to *os.File) error {
	if _, err := from.Seek(0, io.SeekStart); err != nil {
		return err
	}
	l, w, copied := newLineReader(from), bufio.NewWriter(to), map[string]bool{}
	for {
		line, err := l.next()
		if errors.Is(err, io.EOF) {
			if err := w.Flush(); err != nil {
				return err
			}
			return to.Sync()
		}
		if err != nil {
			return err
		}
		a, err := parseResultLine(line)
		if err != nil || !a.isFinal() || copied[a.CustomID] {
			continue
		}
		copied[a.CustomID] = true
		if _, err := w.Write(append(line, '\n')); err != nil {
			return err
		}
	}
}

func (o *outputFile) hasResult(id string) bool { return o.done[id] }

// appendResult appends a result line with a single write.
func (o *outputFile) appendResult(a *resultLine) error {
	line := a.encodeResponse()
	o.mu.Lock()
	defer o.mu.Unlock()
	if _, err := o.f.Write(line); err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_LIMIT, "cannot write a response to the output file: %w", err).Hint("free disk space, then run the same command again to resume the batch")
	}
	return nil
}

func (o *outputFile) sync() error { return o.f.Sync() }
func (o *outputFile) close()      { _ = o.f.Close() }
