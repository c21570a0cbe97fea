package batch

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

func TestRequestBodyIsChangedOnlyIfNecessary(t *testing.T) {
	deep := `{"model": "m", "x": ` + strings.Repeat("[", 300) + strings.Repeat("]", 300) + `}`
	long := `{"model": "m", "prompt": "` + strings.Repeat("0123456789", 250_000) + `"}`
	for _, c := range []struct{ body, model, want string }{
		{`{"prompt": "<b>", "model": "m", "n": 1.0}`, "", `{"prompt": "<b>", "model": "m", "n": 1.0}`},
		{`{"model": "m", "a\"b": [1, {"model": "x"}]}`, "other", `{"a\"b":[1, {"model": "x"}],"model":"other"}`},
		{`{}`, "other", `{"model":"other"}`},
		{`{"model": 7}`, "other", `{"model":"other"}`},
		{`{"model": "a", "mod\u0065l": "b"}`, "", `{"model":"b"}`},
		{`{"stream": true, "model": "m", "stream": false}`, "", `{"model":"m","stream":false}`},
		{deep, "", deep},
		{long, "", long},
	} {
		line, err := newLineReader(strings.NewReader(`{"custom_id": "1", "body": ` + c.body + `, "url": "/v1/completions"}`)).next()
		if err != nil {
			t.Fatal(err)
		}
		req, bad := parseInputLine(line, c.model)
		if got := string(req.encodeBody()); bad != nil || got != c.want {
			t.Errorf("encodeBody() of %.80s with model %q = %.80s, %v, want %.80s", c.body, c.model, got, bad, c.want)
		}
	}
}

func TestResultLinesMatchEncodingJSON(t *testing.T) {
	text := rapid.StringOf(rapid.SampledFrom([]rune("a \"\\\n<é{}")))
	var value *rapid.Generator[any]
	child := rapid.Deferred(func() *rapid.Generator[any] { return value })
	value = rapid.OneOf(text.AsAny(), rapid.Int().AsAny(), rapid.Just[any](nil), rapid.SliceOfN(child, 0, 3).AsAny(), rapid.MapOfN(text, child, 0, 3).AsAny())
	rapid.Check(t, func(t *rapid.T) {
		body, err := json.MarshalIndent(value.Draw(t, "body"), "\r", " \t")
		if err != nil {
			t.Fatal(err)
		}
		depth := rapid.SampledFrom([]int{0, 0, 199, 300}).Draw(t, "depth")
		body = []byte(strings.Repeat(`{"a": `, depth) + string(body) + strings.Repeat("} ", depth) + "\n")
		if rapid.Bool().Draw(t, "truncated") {
			body = body[:rapid.IntRange(0, len(body)).Draw(t, "length")]
		}
		a := resultLine{ID: "id", CustomID: text.Draw(t, "id"), Response: &resultResponse{Status: 200, RequestID: text.Draw(t, "request"), Body: toJSONValue(bytes.Clone(body))}}
		if compact := new(bytes.Buffer); json.Compact(compact, body) == nil && compact.String() != string(a.Response.Body) {
			t.Fatalf("toJSONValue() = %s, want %s", a.Response.Body, compact)
		}
		var want bytes.Buffer
		e := json.NewEncoder(&want)
		e.SetEscapeHTML(false)
		line := a.encodeResponse()
		if err := e.Encode(a); err != nil || string(line) != want.String() {
			t.Fatalf("encodeResponse() = %s, want the encoding/json output %s (error %v)", line, &want, err)
		}
		if got, err := parseResultLine(line); err != nil || !reflect.DeepEqual(got, a) {
			t.Fatalf("parseResultLine(%s) = %+v, %v, want %+v", line, got, err, a)
		}
	})
}
