package openai

import "testing"

func TestMessagesUsageIsMergedByField(t *testing.T) {
	event := func(name, usage string) string { return "event: " + name + "\ndata: {\"usage\":" + usage + "}\n\n" }
	delta, stop := event("content_block_delta", "null"), event("message_stop", "null")
	for name, c := range map[string]struct {
		stream string
		want   TokenUsage
	}{
		"prompt only at the start": {event("message_start", `{"input_tokens":8,"output_tokens":0}`) + delta + event("message_delta", `{"output_tokens":50}`) + stop, TokenUsage{8, 50}},
		"cached tokens": {event("message_start", `{"input_tokens":8,"cache_read_input_tokens":100,"cache_creation_input_tokens":20}`) +
			event("message_delta", `{"output_tokens":50}`) + stop, TokenUsage{128, 50}},
		"cache known only at the end": {event("message_start", `{"input_tokens":108}`) +
			event("message_delta", `{"input_tokens":8,"cache_read_input_tokens":100,"output_tokens":50}`) + stop, TokenUsage{108, 50}},
		"zeros at the end":        {event("message_start", `{"input_tokens":8}`) + event("message_delta", `{"input_tokens":0,"output_tokens":50}`) + stop, TokenUsage{8, 50}},
		"no prompt count":         {event("message_delta", `{"output_tokens":50}`) + stop, TokenUsage{99, 50}},
		"client leaves too early": {event("message_start", `{"input_tokens":8,"output_tokens":0}`) + delta + delta + delta, TokenUsage{8, 3}},
	} {
		var m UsageMeter
		m.Reset(FormatMessages)
		m.ScanEvents([]byte(c.stream))
		if got := m.UsageOrEstimate(99); got != c.want {
			t.Errorf("%s: UsageOrEstimate() = %+v, want %+v", name, got, c.want)
		}
	}
}

func TestNativeUsageIsReadFromSplitResponses(t *testing.T) {
	const list = `[{"text":"\"prompt_tokens\":9,","meta_info":{"prompt_tokens": 11,"completion_tokens":22}},{"meta_info":{"prompt_tokens":100,"completion_tokens":200}}]`
	for size := 1; size <= len(list); size++ {
		var m UsageMeter
		m.Reset(FormatNative)
		for at := 0; at < len(list); at += size {
			m.ScanBody([]byte(list[at:min(at+size, len(list))]))
		}
		if got := m.UsageOrEstimate(99); got != (TokenUsage{111, 222}) {
			t.Fatalf("UsageOrEstimate() after %d-byte parts = %+v, want 111 prompt and 222 completion tokens", size, got)
		}
	}
	var m UsageMeter
	m.Reset(FormatNative)
	m.ScanEvents([]byte("data: {\"tokens_evaluated\":7,\"tokens_predicted\":1}\n\ndata: {\"tokens_evaluated\":7,\"tokens_predicted\":4}\n\n"))
	if got := m.UsageOrEstimate(99); got != (TokenUsage{7, 4}) {
		t.Errorf("UsageOrEstimate() for a stream with running totals = %+v, want 7 prompt and 4 completion tokens", got)
	}
}

func TestPromptEstimateCountsTokenIDsAndSystemPrompt(t *testing.T) {
	for body, want := range map[string]int{
		`{"model":"m","token_ids":[100000,100001,100002]}`:      3,
		`{"model":"m","text":null,"input_ids":[[1, 2],[3, 4]]}`: 4,
		`{"model":"m","system":"12345678901234","messages":[]}`: 5,
	} {
		if req, err := ParseJSONRequest([]byte(body)); err != nil || req.Prompt == nil || req.EstimatePromptTokens() != want {
			t.Errorf("EstimatePromptTokens() for %s = %d (parse error %v), want %d", body, req.EstimatePromptTokens(), err, want)
		}
	}
}

// TestUsageOfEngineSpecificEndpoints uses shortened answers of SGLang 1.0.1 and vLLM 0.36.0.
func TestUsageOfEngineSpecificEndpoints(t *testing.T) {
	for _, c := range []struct {
		endpoint, body string
		want           TokenUsage
	}{
		{"/api/chat", `{"done":true,"prompt_eval_count":31,"eval_count":3}`, TokenUsage{31, 3}},
		{"/api/generate", `{"response":",\n","eval_count":null}` + "\n" + `{"response":"","done":true,"eval_count":null}` + "\n", TokenUsage{7, 2}},
		{"/vertex_generate", `{"predictions":[{"meta_info":{"prompt_tokens":1,"completion_tokens":3}},{"meta_info":{"prompt_tokens":2,"completion_tokens":4}}]}`, TokenUsage{3, 7}},
		{"/cohere/v2/chat", `{"usage":{"billed_units":{"input_tokens":31.0,"output_tokens":3.0},"tokens":{"input_tokens":31.0,"output_tokens":3.0}}}`, TokenUsage{31, 3}},
		{"/v2/embed", `{"meta":{"billed_units":{"input_tokens":5}}}`, TokenUsage{5, 0}},
	} {
		var m UsageMeter
		m.Reset(FormatOf(c.endpoint))
		if m.ScanBody([]byte(c.body)); m.UsageOrEstimate(7) != c.want {
			t.Errorf("UsageOrEstimate() for %s = %+v, want %+v", c.endpoint, m.UsageOrEstimate(7), c.want)
		}
	}
}
