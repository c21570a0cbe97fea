package openai

import (
	"fmt"
	"testing"

	"llmos/proto/inference"
)

func TestEngineLoadIsParsedFromPrometheusMetrics(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		want EngineLoad
	}{
		"vllm": {"# HELP vllm:num_requests_running x\nvllm:num_requests_running{engine=\"0\",model_name=\"a } b\"} 3.0\nvllm:num_requests_running{engine=\"1\"} 2.0\n" +
			"vllm:num_requests_waiting{engine=\"0\"} 4.0\nvllm:num_requests_waiting_by{a=\"b\"} " +
			"9\nvllm:kv_cache_usage_perc{engine=\"0\"} 0.25\n", EngineLoad{5, 4}},
		"sglang": {"sglang:num_running_reqs{model_name=\"m\"} 1\nsglang:num_queue_reqs{model_name=\"m\"} " +
			"2\nsglang:token_usage{model_name=\"m\"} 0.5\n", EngineLoad{1, 2}},
		"llama.cpp": {"llamacpp:requests_processing 1\nllamacpp:requests_deferred 7 1700000000000", EngineLoad{1, 7}},
		"tgi":       {"tgi_batch_current_size 6\ntgi_queue_size 1\n", EngineLoad{6, 1}},
		"triton": {"nv_inference_pending_request_count{model=\"a\",version=\"1\"} " +
			"1\nnv_inference_pending_request_count{model=\"b\",version=\"1\"} 2\n", EngineLoad{0, 3}},
	} {
		if got, ok := ParseEngineLoad(inference.ByName(name).Metrics, []byte(c.text)); !ok || got != c.want {
			t.Errorf("ParseEngineLoad() for %s = %+v, %v, want %+v", name, got, ok, c.want)
		}
	}
	// SGLang reports a total and a per-priority value for each rank. Here, the two data-parallel
	// copies of the model have 3 and 1 queued requests.
	text := ""
	for dp, waiting := range []int{3, 1} {
		for tp := range 2 {
			text += fmt.Sprintf("sglang:num_queue_reqs{dp_rank=\"%d\",model_name=\"m\",priority=\"\",tp_rank=\"%d\"} %d\n", dp, tp, waiting)
			text += fmt.Sprintf("sglang:num_queue_reqs{dp_rank=\"%d\",model_name=\"m\",priority=\"7\",tp_rank=\"%d\"} 1\n", dp, tp)
		}
	}
	if got, ok := ParseEngineLoad(inference.ByName("sglang").Metrics, []byte(text)); !ok || got.Waiting != 4 {
		t.Errorf("ParseEngineLoad() for SGLang with several ranks = %+v, %v, want 4 waiting requests", got, ok)
	}
	for _, text := range []string{"", "tgi_queue_size", "tgi_queue_size ", "tgi_queue_size{", "tgi_queue_size x\n", "tgi_queue_size NaN"} {
		if got, ok := ParseEngineLoad(inference.ByName("tgi").Metrics, []byte(text)); ok {
			t.Errorf("ParseEngineLoad(%q) = %+v, true, want false", text, got)
		}
	}
	if _, ok := ParseEngineLoad(inference.ByName("other").Metrics, []byte("a 1")); ok {
		t.Error("ParseEngineLoad() for an unknown engine returned true, want false")
	}
}
