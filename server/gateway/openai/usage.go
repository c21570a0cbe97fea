package openai

import (
	"bytes"
	"strconv"
)

// TokenUsage holds the token counts of one request.
type TokenUsage struct {
	Prompt, Completion int64
}

// UsageMeter extracts token usage from a response while the response is relayed. The last value of
// each count wins, because engines that report usage with every event report running totals. The
// zero value is ready to use for an OpenAI endpoint.
type UsageMeter struct {
	Events int64 // data events in a stream, excluding [DONE]

	format        Format
	counts        usageCounts
	eventsAtCount int64  // value of Events when the completion tokens were last reported
	sawEnd        bool   // a Messages stream had its final event
	tail          []byte // end of the previous part, which may hold the start of a usage object
}

// Indexes of usageCounts. In the Messages API, the input tokens exclude the cached tokens.
const (
	countInput = iota
	countCacheRead
	countCacheWrite
	countOutput
	numCounts
)

// usageCounts holds the token counts that a response has reported.
type usageCounts struct {
	value [numCounts]int64
	has   [numCounts]bool
}

func (u *usageCounts) prompt() int64 {
	return u.value[countInput] + u.value[countCacheRead] + u.value[countCacheWrite]
}

const (
	maxUsageBytes = 1 << 10 // a larger usage object is missed if it spans two parts
	maxTokenCount = 1 << 40 // a larger count is ignored, so that sums cannot overflow
)

// usageKey returns the JSON key of the object that holds the token counts.
func (f Format) usageKey() string {
	if f == FormatCohere {
		return `"billed_units"`
	}
	return `"usage"`
}

// Reset prepares the meter for a new response in the given format.
func (m *UsageMeter) Reset(f Format) { *m = UsageMeter{format: f, tail: m.tail[:0]} }

// ScanBody scans the next part of a non-streamed response.
func (m *UsageMeter) ScanBody(part []byte) {
	if m.format == FormatOllama { // SGLang reports no counts in a stream, which has one line per token
		m.Events += int64(bytes.Count(part, []byte("\n")))
	}
	seen := len(m.tail)
	if seen > 0 {
		m.tail = append(m.tail, part...)
		part = m.tail
	}
	from := 0
	if m.format == FormatNative || m.format == FormatOllama {
		m.extractNativeCounts(part, seen, true)
	} else {
		from = m.extractUsage(part)
	}
	m.tail = append(m.tail[:0], part[max(from, len(part)-maxUsageBytes):]...)
}

// ScanEvents scans one or more complete events of a streamed response.
func (m *UsageMeter) ScanEvents(events []byte) {
	for rest := events; len(rest) > 0; {
		var line []byte
		line, rest, _ = bytes.Cut(rest, []byte("\n"))
		if data, ok := bytes.CutPrefix(line, []byte("data:")); ok && !bytes.HasPrefix(bytes.TrimLeft(data, " "), []byte("[DONE]")) {
			m.Events++
		}
		if m.format == FormatMessages { // the first event reports usage, so the position of each report matters
			m.extractUsage(line)
			m.sawEnd = m.sawEnd || isFinalMessagesEvent(line)
		}
	}
	switch m.format {
	case FormatOpenAI, FormatOllama, FormatCohere: // llama.cpp answers at Ollama's paths in the OpenAI format
		m.extractUsage(events)
	case FormatNative:
		m.extractNativeCounts(events, 0, false)
	}
}

func isFinalMessagesEvent(line []byte) bool {
	if name, ok := bytes.CutPrefix(line, []byte("event:")); ok {
		name = bytes.TrimSpace(name)
		return string(name) == "message_stop" || string(name) == "error"
	}
	return bytes.HasSuffix(bytes.TrimRight(line, " }\r"), []byte(`"message_stop"`)) && bytes.Count(line, []byte("{")) == 1
}

// IsStreamUnfinished reports whether the stream so far lacks a final event that its format requires.
func (m *UsageMeter) IsStreamUnfinished() bool { return m.format == FormatMessages && !m.sawEnd }

// UsageOrEstimate returns the reported usage. If the response reported no prompt tokens, the result
// has the given estimate. In a stream that ended without a report, each event after the last report
// counts as one completion token.
func (m *UsageMeter) UsageOrEstimate(prompt int) TokenUsage {
	u := TokenUsage{Prompt: m.counts.prompt(), Completion: m.counts.value[countOutput]}
	if !m.counts.has[countInput] && u.Prompt == 0 {
		u.Prompt = int64(prompt)
	}
	if !m.counts.has[countOutput] || m.IsStreamUnfinished() {
		u.Completion += m.Events - m.eventsAtCount
	}
	if m.format == FormatNative { // in a stream for several prompts, each event has the count of only one prompt
		u.Completion = max(u.Completion, m.Events-1)
	}
	return u
}

// extractUsage parses every usage object in b. It returns the offset from which an incomplete usage
// object may continue in the next part.
func (m *UsageMeter) extractUsage(b []byte) int {
	from, usageKey := 0, m.format.usageKey()
	for {
		i := bytes.Index(b[from:], []byte(usageKey))
		if i < 0 {
			return max(from, len(b)-len(usageKey))
		}
		from += i
		s := jsonScanner{b: b, i: from + len(usageKey)}
		if s.skipWhitespace(); s.peek() == ':' {
			s.i++
			s.skipWhitespace()
		}
		if s.i == len(b) {
			return from
		}
		if s.peek() == '{' {
			var u usageCounts
			if s.scanObject(func(key, value []byte) error { u.parseField(key, value); return nil }) != nil {
				return from // the rest may arrive in the next part
			}
			m.merge(&u)
		}
		from += len(usageKey)
	}
}

// merge stores the counts that u has. Some engines repeat the prompt counts as zeros, which are
// ignored.
func (m *UsageMeter) merge(u *usageCounts) {
	for i := range numCounts {
		if u.has[i] && (i == countOutput || u.prompt() > 0 || !m.counts.has[i]) {
			m.counts.value[i], m.counts.has[i] = u.value[i], true
		}
	}
	if u.has[countOutput] {
		m.eventsAtCount = m.Events
	}
}

// parseField stores one member of a usage object if the member is a valid token count. It accepts
// the names of the Chat Completions, Responses and Messages APIs.
func (u *usageCounts) parseField(key, value []byte) {
	var i int
	switch string(key) {
	case "prompt_tokens", "input_tokens":
		i = countInput
	case "cache_read_input_tokens":
		i = countCacheRead
	case "cache_creation_input_tokens":
		i = countCacheWrite
	case "completion_tokens", "output_tokens":
		i = countOutput
	default:
		return
	}
	if n, ok := parseTokenCount(value); ok {
		u.value[i], u.has[i] = n, true
	}
}

func parseTokenCount(text []byte) (int64, bool) {
	n, err := strconv.ParseInt(string(bytes.TrimSuffix(text, []byte(".0"))), 10, 64) // Cohere's counts are floating-point numbers
	return n, err == nil && n >= 0 && n <= maxTokenCount
}

// nativeCountKeys are the token counts in the responses of FormatNative, which have no usage object.
var nativeCountKeys = []struct {
	key   string
	count int
}{
	{`"prompt_tokens":`, countInput}, {`"completion_tokens":`, countOutput}, // SGLang
	{`"tokens_evaluated":`, countInput}, {`"tokens_predicted":`, countOutput}, // llama.cpp
	{`"generated_tokens":`, countOutput},                                 // TGI
	{`"prompt_eval_count":`, countInput}, {`"eval_count":`, countOutput}, // Ollama
}

// extractNativeCounts parses the counts in b that end after the first seen bytes. If add is true,
// the counts are summed, because the response to a list of prompts is a list.
func (m *UsageMeter) extractNativeCounts(b []byte, seen int, add bool) {
	for _, k := range nativeCountKeys {
		for rest := b; ; {
			var found bool
			if _, rest, found = bytes.Cut(rest, []byte(k.key)); !found {
				break
			}
			rest = bytes.TrimLeft(rest, " ")
			after := bytes.TrimLeft(rest, "0123456789")
			n, ok := parseTokenCount(rest[:len(rest)-len(after)])
			if !ok || len(after) == 0 || len(b)-len(after) < seen {
				continue
			}
			if add {
				n += m.counts.value[k.count]
			}
			m.counts.value[k.count], m.counts.has[k.count] = n, true
		}
	}
}

// CompleteEventsLen returns the length of the longest prefix of b that consists of complete
// server-sent events.
func CompleteEventsLen(b []byte) int {
	if bytes.HasSuffix(b, []byte("\n\n")) { // common case
		return len(b)
	}
	end := 0
	for _, blank := range []string{"\n\n", "\n\r\n", "\r\r"} {
		if i := bytes.LastIndex(b, []byte(blank)); i >= 0 {
			end = max(end, i+len(blank))
		}
	}
	return end
}
