package audit

import (
	"bytes"
	"encoding/json"
	"strconv"
)

// appendJSONLine appends the JSON encoding of l to out, without a newline. Every server writes a
// line for every change, so the common fields are encoded without reflection. A test checks that
// the output matches encoding/json.
func (l *Line) appendJSONLine(out []byte) ([]byte, error) {
	if l.Count != 0 || len(l.Command) > 0 || l.Exit != nil || l.Port != 0 || l.Seconds != 0 || l.Gap != nil {
		return appendJSON(out, l)
	}
	out = appendJSONString(append(out, `{"time":`...), l.Time)
	if l.Index != 0 {
		out = strconv.AppendUint(append(out, `,"index":`...), l.Index, 10)
	}
	if l.Part != 0 {
		out = strconv.AppendInt(append(out, `,"part":`...), int64(l.Part), 10)
	}
	for _, f := range [...]struct{ key, text string }{{"who", l.Actor}, {"role", l.Role}, {"address", l.Address}, {"server", l.Server},
		{"method", l.Method}, {"job", l.Job}, {"queue", l.Queue}, {"node", l.Node}, {"object", l.Object}, {"outcome", l.Outcome},
		{"auth_failure", l.AuthFailure}} {
		if f.text != "" {
			out = appendJSONString(append(append(append(out, `,"`...), f.key...), `":`...), f.text)
		}
	}
	if len(l.Request) > 0 {
		out = append(append(out, `,"request":`...), l.Request...) // already compact JSON
	}
	if l.RequestBytes != 0 {
		out = strconv.AppendInt(append(out, `,"request_bytes":`...), int64(l.RequestBytes), 10)
	}
	return append(appendJSONString(append(out, `,"before":`...), l.PrevHash), '}'), nil
}

func appendJSONString(out []byte, text string) []byte {
	if !needsNoEscaping(text) {
		out, _ = appendJSON(out, text) // encoding a string cannot fail
		return out
	}
	return append(append(append(out, '"'), text...), '"')
}

func appendJSON(out []byte, v any) ([]byte, error) {
	b := bytes.NewBuffer(out)
	e := json.NewEncoder(b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// needsNoEscaping reports whether text can appear in a JSON string unchanged.
func needsNoEscaping(text string) bool {
	for i := range len(text) {
		if c := text[i]; c < ' ' || c == '"' || c == '\\' || c >= 0x7f {
			return false
		}
	}
	return true
}
