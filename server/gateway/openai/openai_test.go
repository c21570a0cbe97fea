package openai

import (
	"encoding/binary"
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

func TestParseJSONRequestFindsTopLevelModel(t *testing.T) {
	for body, want := range map[string]string{
		`{"model":"m"}`: "m",
		` { "messages" : [ {"role":"user","content":"{\"model\":\"x\"}"} ] , "model" : "a\/b\u0031" } `: "a/b1",
		`{"mod\u0065l":"m"}`:                              "m",
		`{"nested":{"model":"x"},"model":"m","n":-1.5e3}`: "m",
	} {
		if a, err := ParseJSONRequest([]byte(body)); err != nil || a.Model != want {
			t.Errorf("ParseJSONRequest(%s) returned model %q and error %v, want model %q", body, a.Model, err, want)
		}
	}
	a, err := ParseJSONRequest([]byte(`{"messages":[{"content":"hi"}],"stream":true,"model":"m"}`))
	if err != nil || string(a.Prompt) != `[{"content":"hi"}]` {
		t.Errorf("ParseJSONRequest() = %+v, %v, want a streaming request with the messages as its prompt", a, err)
	}
}

func TestParseJSONRequestRejectsInvalidBodies(t *testing.T) {
	for body, want := range map[string]string{
		``:                               "the request body is not valid JSON: expected an object at byte 0",
		`[]`:                             "the request body is not valid JSON: expected an object at byte 0",
		`{"model":"m"`:                   "the request body is not valid JSON: expected a comma or } at byte 12",
		`{"model":"m"} x`:                "the request body is not valid JSON: unexpected data after the object at byte 14",
		`{"model":"m",}`:                 "the request body is not valid JSON: expected a quoted object key at byte 13",
		`{"a":1}`:                        "you must provide a model parameter",
		`{"model":7}`:                    "model must be a string",
		`{"model":"a","model":"b"}`:      "the model parameter appears more than once",
		`{"model":"a","mode\u006c":"b"}`: "the model parameter appears more than once",
		`{"model":"a","stream":true,"stream":false}`:  "the stream parameter appears more than once",
		`{"a":` + strings.Repeat("[", maxJSONDepth+1): "the request body is not valid JSON: nesting exceeds 200 levels at byte 204",
	} {
		_, err := ParseJSONRequest([]byte(body))
		if err == nil || err.Error() != want {
			t.Errorf("ParseJSONRequest(%.40s) returned %v, want %s", body, err, want)
		}
	}
}

// FuzzRead compares ParseJSONRequest with encoding/json. Both must agree on whether the input is
// valid JSON, and on the model that it names.
func FuzzRead(f *testing.F) {
	for _, s := range []string{`{"model":"m"}`, `{"a":[1,-0.5e+3,true,null,"\ud83d\n"],"model":"m"}`, `{"model":"a","x":{}} `, `{"a":01}`, `{"a":"` + "\x01" + `"}`} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		if _, err := ParseJSONRequest(body); !utf8.Valid(body) {
			if err == nil {
				t.Fatalf("ParseJSONRequest(%q) succeeded, want an error for invalid UTF-8", body)
			}
			return
		}
		s := jsonScanner{b: body}
		model, times := "", 0
		err := s.scanDocument(func(key, value []byte) error {
			if string(key) == "model" && value[0] == '"' {
				model, times = string(unquote(value)), times+1
			}
			return nil
		})
		var there struct{ Model any }
		valid := json.Valid(body) && json.Unmarshal(body, &map[string]json.RawMessage{}) == nil && strings.HasPrefix(strings.TrimLeft(string(body), " \t\r\n"), "{")
		if valid != (err == nil) && !(err != nil && strings.Contains(err.Error(), "nesting exceeds")) {
			t.Fatalf("scanning %q returned %v, want valid = %v as in encoding/json", body, err, valid)
		}
		var members map[string]json.RawMessage
		if times == 1 && json.Unmarshal(body, &members) == nil && json.Unmarshal(members["model"], &there.Model) == nil && there.Model != model {
			t.Fatalf("scanning %q found model %q, want %q as in encoding/json", body, model, there.Model)
		}
	})
}

func TestParseMultipartRequestFindsModel(t *testing.T) {
	const kind = `multipart/form-data; boundary=x`
	file := "--x\r\nContent-Disposition: form-data; name=\"file\"; filename=\"model\"\r\nContent-Type: audio/wav\r\n\r\n\r\n\r\nRIFF--x\r\n"
	model := "--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nwhisper\r\n"
	for _, body := range []string{file + model + "--x--\r\n", model + file + "--x--"} {
		if a, err := ParseMultipartRequest(kind, []byte(body)); err != nil || a.Model != "whisper" {
			t.Errorf("ParseMultipartRequest(%q) = %+v, %v, want model whisper", body, a, err)
		}
	}
	for body, want := range map[string]string{
		"":                      "the multipart form does not start with its boundary",
		model:                   "the multipart form does not end with its boundary",
		file + "--x--":          "you must provide a model parameter",
		model + model + "--x--": "the model field appears more than once or is too long",
		"--x\r\nabc\r\n--x--":   "a part of the multipart form has no blank line after its headers",
	} {
		if _, err := ParseMultipartRequest(kind, []byte(body)); err == nil || err.Error() != want {
			t.Errorf("ParseMultipartRequest(%q) returned %v, want %s", body, err, want)
		}
	}
	if _, err := ParseMultipartRequest("multipart/form-data", nil); err == nil {
		t.Error("ParseMultipartRequest() without a boundary succeeded, want an error")
	}
}

func FuzzForm(f *testing.F) {
	f.Add("multipart/form-data; boundary=x", []byte("--x\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--x--"))
	f.Fuzz(func(t *testing.T, kind string, body []byte) {
		if a, err := ParseMultipartRequest(kind, body); err == nil && a.Model == "" {
			t.Fatal("ParseMultipartRequest() succeeded with an empty model, want an error")
		}
	})
}

func TestTokenUsageIsReadFromSplitAndStreamedResponses(t *testing.T) {
	answer := `{"choices":[{"message":{"content":"say \"usage\": {\"prompt_tokens\": 9}"}}],"usage": {"prompt_tokens":11,"prompt_tokens_details":{"cached_tokens":3},"completion_tokens":22}, "id":"` + strings.Repeat("x", 3000) + `"}`
	for _, size := range []int{1, 7, 100, 1000, len(answer)} {
		var m UsageMeter
		for rest := answer; rest != ""; {
			n := min(size, len(rest))
			m.ScanBody([]byte(rest[:n]))
			rest = rest[n:]
		}
		if got := m.UsageOrEstimate(99); got != (TokenUsage{Prompt: 11, Completion: 22}) {
			t.Errorf("UsageOrEstimate() after %d-byte parts = %+v, want 11 prompt and 22 completion tokens", size, got)
		}
	}
	var m UsageMeter
	m.ScanEvents([]byte("data: {\"usage\":null}\n\ndata: {}\r\n\r\n: ping\n\n"))
	if got := m.UsageOrEstimate(99); got != (TokenUsage{Prompt: 99, Completion: 2}) {
		t.Errorf("UsageOrEstimate() for a stream without usage = %+v, want the estimate of 99 prompt and 2 completion tokens", got)
	}
	m.ScanEvents([]byte("data: {\"usage\":{\"input_tokens\":5,\"output_tokens\":6}}\n\ndata: [DONE]\n\n"))
	if got := m.UsageOrEstimate(99); got != (TokenUsage{Prompt: 5, Completion: 6}) {
		t.Errorf("UsageOrEstimate() for a stream with usage = %+v, want 5 prompt and 6 completion tokens", got)
	}
}

func TestEndOfLastCompleteServerSentEventIsFound(t *testing.T) {
	for text, want := range map[string]int{"": 0, "data: 1": 0, "data: 1\n": 0, "data: 1\n\n": 9, "data: 1\n\ndata: 2\n": 9, "data: 1\r\n\r\nx": 11, "a\r\rb": 3} {
		if got := CompleteEventsLen([]byte(text)); got != want {
			t.Errorf("CompleteEventsLen(%q) = %d, want %d", text, got, want)
		}
	}
}

func TestErrorJSONMatchesOpenAIFormat(t *testing.T) {
	e := &Error{Status: 429, Type: TypeRateLimit, Code: "c", Message: `a "b"`, RetryAfter: 1500 * time.Millisecond}
	if got, want := string(e.JSON()), `{"error":{"message":"a \"b\"","type":"rate_limit_error","param":null,"code":"c"}}`; got != want {
		t.Errorf("Error.JSON() = %s, want %s", got, want)
	}
	if e.RetryAfterSeconds() != 2 {
		t.Errorf("RetryAfterSeconds() = %d, want 2", e.RetryAfterSeconds())
	}
}

// TestEightByteStringScanMatchesBytewiseScan compares hasNoSpecialBytes, which checks eight bytes
// at once, with the lookup table for every pair of bytes at every position.
func TestEightByteStringScanMatchesBytewiseScan(t *testing.T) {
	for at := range 7 {
		for two := range 1 << 16 {
			b := []byte("abcdefgh")
			b[at], b[at+1] = byte(two), byte(two>>8)
			if got := hasNoSpecialBytes(binary.LittleEndian.Uint64(b)); got != (unescapedStringBytes[b[at]] && unescapedStringBytes[b[at+1]]) {
				t.Fatalf("hasNoSpecialBytes(%q) = %t, want %t", b, got, !got)
			}
		}
	}
}

func TestUnicodeEscapeAcceptsOnlyHexDigits(t *testing.T) {
	for c := range 256 {
		body := append([]byte(`{"model":"m","x":"\u000`), byte(c), '"', '}')
		want := strings.IndexByte("0123456789abcdefABCDEF", byte(c)) >= 0
		if _, err := ParseJSONRequest(body); (err == nil) != want {
			t.Errorf("ParseJSONRequest() with byte %#02x in a Unicode escape returned %v, want accepted = %t", c, err, want)
		}
	}
}

// FuzzLongRequest checks that a valid body has the same meaning with and without the checks of its
// strings.
func FuzzLongRequest(f *testing.F) {
	for _, body := range []string{
		`{"prompt":"a\\","model":"m"}`, `{"prompt":"a\\\",\"model\":\"x","model":"m","stream":true}`, `{"prompt":"","model":"\u006d"}`,
		`{"prompt":"a","model":"m","model":"n"}`, `{"prompt":"a\"`, `{"model":"\x"}`, "{\"model\":\"\xff\"}",
	} {
		f.Add(body)
	}
	f.Fuzz(func(t *testing.T, body string) {
		want, wantErr := ParseJSONRequest([]byte(body))
		long := []byte(body + strings.Repeat(" ", maxFullyCheckedBytes))
		got, err := ParseJSONRequest(long)
		if !json.Valid([]byte(body)) || !utf8.ValidString(body) {
			if err == nil && (got.Model == "" || !utf8.ValidString(got.Model) || got.CheckSkippedStrings(long) == nil) {
				t.Fatalf("ParseJSONRequest() and CheckSkippedStrings() accepted an invalid body with model %q, want an error", got.Model)
			}
		} else if got.skippedStrings = false; (err == nil) != (wantErr == nil) || !reflect.DeepEqual(got, want) {
			t.Fatalf("ParseJSONRequest() of the padded body = %+v, %v, want %+v, %v", got, err, want, wantErr)
		}
	})
}
