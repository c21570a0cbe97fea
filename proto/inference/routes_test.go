package inference

import (
	"strings"
	"testing"
)

func TestFindRouteClassifiesRequests(t *testing.T) {
	for request, want := range map[string]RouteClass{
		"vllm POST /v1/completions": Inference, "vllm POST /v1/completions/": Inference, "vllm POST /api/v1/completions": Inference,
		"vllm POST /inference/v1/generate": Inference, "vllm POST /inference/v1/abort_requests": Control,
		"vllm POST /adapters": Control, "vllm DELETE /adapters/sql": Control, "vllm GET /adapters/health": Control,
		"vllm HEAD /health": Harmless, "vllm OPTIONS /pause": Harmless, "vllm GET /v1/responses/resp_1": Harmless,
		"vllm POST /health": Unclassified, "vllm POST /new_route": Unclassified, "vllm GET /admin/metrics": Unclassified,
		"vllm GET /pause/../health": Unclassified, "vllm POST //v1/completions": Unclassified, "vllm GET /": Unclassified,
		"sglang PUT /generate": Inference, "sglang GET /flush_cache": Control, "sglang GET /model_info": Control, "sglang GET /": Harmless,
		"llama.cpp GET /props": Harmless, "llama.cpp POST /props": Control, "llama.cpp POST /tools": Control,
		"tgi POST /": Inference, "tgi GET /info": Harmless,
		"triton POST /v1/completions": Inference, "triton POST /v2/models/m/versions/2/infer": Inference, "triton GET /v2/models/m/ready": Harmless,
		"triton POST /v2/repository/models/m/unload": Control, "triton POST /v2/systemsharedmemory/region/r/register": Unclassified,
		"none GET /health": Unclassified,
	} {
		words := strings.Fields(request)
		if got, _ := ByName(words[0]).FindRoute(words[1], words[2]); got.Class != want {
			t.Errorf("FindRoute(%s) returned class %d, want %d", request, got.Class, want)
		}
	}
}
