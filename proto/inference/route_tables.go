package inference

// This file lists the HTTP routes of each engine. make e2e-vllm and make e2e-sglang fail if the real engine
// has a route that is not listed here.

func inferenceRoutes(adapter AdapterSelection, methods, paths string) routeGroup {
	return routeGroup{Route{Class: Inference, Adapter: adapter}, methods, paths}
}

func harmlessRoutes(methods, paths string) routeGroup {
	return routeGroup{Route{Class: Harmless}, methods, paths}
}

func routesThatShowModelPath(paths string) routeGroup {
	return routeGroup{Route{Class: Harmless, ShowsModelPath: true}, "GET", paths}
}

func controlRoutes(paths string) routeGroup { return routeGroup{Route{Class: Control}, "", paths} }

func pauseRoutes(paths string) routeGroup {
	return routeGroup{Route{Class: Control, Pauses: true}, "", paths}
}

func resumeRoutes(paths string) routeGroup {
	return routeGroup{Route{Class: Control, Resumes: true}, "", paths}
}

// withOpenAIRoutes appends the routes of the OpenAI and Anthropic APIs. An engine can have any of these routes,
// depending on its version and its model.
func withOpenAIRoutes(adapter AdapterSelection, groups ...routeGroup) []routeGroup {
	return append(groups,
		inferenceRoutes(adapter, "POST", `/v1/chat/completions /v1/completions /v1/embeddings /v1/responses /v1/responses/input_tokens /v1/responses/compact
			/v1/messages /v1/messages/count_tokens /v1/moderations /v1/audio/speech /v1/audio/transcriptions /v1/audio/translations
			/v1/images/generations /v1/images/edits /v1/images/variations`),
		inferenceRoutes(AdapterIgnored, "GET", "/v1/realtime"),
		harmlessRoutes("GET", "/health /v1/models /v1/models/{model} /v1/responses/{id}"),
		harmlessRoutes("POST", "/v1/responses/{id}/cancel"),
		routesThatShowModelPath("/metrics"))
}

// fastAPIPaths are the pages that describe the API of a FastAPI application.
const fastAPIPaths = "/openapi.json /docs /docs/oauth2-redirect /redoc"

func vllmRoutes() []routeGroup {
	return withOpenAIRoutes(AdapterByModel,
		inferenceRoutes(AdapterByModel, "POST", `/v1/chat/completions/batch /inference/v1/generate /cohere/v2/chat /generative_scoring /v1/decisions /v1/systemone
			/classify /pooling /v2/embed /score /v1/score /rerank /v1/rerank /v2/rerank /tokenize /detokenize
			/v1/chat/completions/render /v1/completions/render /v1/messages/render /v1/responses/render /cohere/v2/chat/render
			/v1/chat/completions/derender /v1/completions/derender`),
		inferenceRoutes(AdapterIgnored, "POST", "/invocations"),
		harmlessRoutes("GET", fastAPIPaths+` /static/{file} /health_generate /ready /readyz /load /version /is_paused /is_sleeping /weight_info /get_world_size
			/inference/v1/render_fingerprint`),
		harmlessRoutes("GET POST", "/ping /is_scaling_elastic_ep"),
		routesThatShowModelPath("/tokenizer_info"),
		pauseRoutes("/pause /sleep"), resumeRoutes("/resume /wake_up"),
		controlRoutes(`/abort_requests /inference/v1/abort_requests /collective_rpc /server_info /kv_event_sources
			/v1/load_lora_adapter /v1/unload_lora_adapter /adapters /adapters/{name}
			/init_weight_transfer_engine /shutdown_weight_transfer_engine /start_weight_update /start_draft_weight_update /update_weights
			/finish_weight_update /update_weight_version /weight_checker
			/reset_prefix_cache /reset_mm_cache /reset_encoder_cache /release_kv_cache_memory /start_profile /stop_profile /scale_elastic_ep
			/checkpoint/prepare /checkpoint/restore /checkpoint/status /v1/fault_tolerance/apply /v1/fault_tolerance/status`))
}

func sglangRoutes() []routeGroup {
	return withOpenAIRoutes(AdapterIgnored,
		inferenceRoutes(AdapterByModel, "POST", `/v1/chat/completions /v1/completions /v1/embeddings /v1/messages /v1/messages/count_tokens /invocations
			/v2/embed /v1/score /v1/decisions /v1/systemone /tokenize /v1/tokenize /detokenize /v1/detokenize`),
		inferenceRoutes(AdapterByPath, "POST PUT", "/generate /encode /classify"),
		inferenceRoutes(AdapterIgnored, "POST PUT", "/v1/classify /v1/rerank /vertex_generate /api/chat /api/generate"),
		harmlessRoutes("GET", fastAPIPaths+" / /ready /liveness /health_generate /ping /v1/loads /is_scaling_elastic_ep"),
		harmlessRoutes("POST", "/api/show /parse_function_call /separate_reasoning"),
		routesThatShowModelPath("/api/tags"),
		pauseRoutes("/pause_generation"), resumeRoutes("/continue_generation"),
		controlRoutes(`/abort_request /open_session /close_session /slow_down /pd_role_switch /scale_elastic_ep
			/model_info /get_model_info /server_info /get_server_info /set_internal_state /configure_logging /set_trace_level /freeze_gc /dumper/{method}
			/load_lora_adapter /load_lora_adapter_from_tensors /unload_lora_adapter
			/begin_weight_update /end_weight_update /plugin_weight_update /update_weight_version /get_weights_by_name /weights_checker
			/update_weights_from_disk /update_weights_from_distributed /update_weights_from_ipc /update_weights_from_tensor
			/init_weights_update_group /destroy_weights_update_group /init_weights_send_group_for_remote_instance /send_weights_to_remote_instance
			/remote_instance_transfer_engine_info /get_remote_instance_transfer_engine_info /release_memory_occupation /resume_memory_occupation
			/flush_cache /hicache/storage-backend /hicache/storage-backend/clear /get_hicache_l3_cache_layout /unified-cache/external-linker
			/add_external_corpus /remove_external_corpus /list_external_corpora /start_profile /stop_profile
			/start_expert_distribution_record /stop_expert_distribution_record /dump_expert_distribution_record
			/checkpoint/prepare /checkpoint/restore /checkpoint/status`))
}

func llamaRoutes() []routeGroup {
	return withOpenAIRoutes(AdapterByModel,
		inferenceRoutes(AdapterByModel, "POST", `/completion /completions /chat/completions /responses /audio/transcriptions /api/chat /infill /embedding /embeddings
			/rerank /reranking /v1/rerank /v1/reranking /tokenize /detokenize /apply-template`),
		harmlessRoutes("GET", "/ /index.html /bundle.js /bundle.css /favicon.ico /v1/health /models /api/tags /props /slots /lora-adapters"),
		harmlessRoutes("POST", "/api/show"),
		controlRoutes("/props /slots/{id} /lora-adapters /models/load /models/unload /tools /cors-proxy"))
}

// kserveRoutes are the routes of the KServe protocol, version 2, with Triton's extensions.
func kserveRoutes() []routeGroup {
	const model, version = " /v2/models/{name}", " /v2/models/{name}/versions/{version}"
	var infer, describe string
	for _, m := range []string{model, version} {
		infer += m + "/infer" + m + "/generate" + m + "/generate_stream"
		describe += m + m + "/ready" + m + "/config" + m + "/stats"
	}
	return []routeGroup{
		inferenceRoutes(AdapterByModel, "POST", infer),
		harmlessRoutes("GET", "/v2 /v2/health/live /v2/health/ready"+describe),
		harmlessRoutes("POST", "/v2/repository/index"),
		controlRoutes("/v2/repository/models/{name}/load /v2/repository/models/{name}/unload /v2/logging /v2/trace/setting /v2/models/{name}/trace/setting"),
	}
}

// tritonRoutes includes the routes of Triton's OpenAI frontend.
func tritonRoutes() []routeGroup { return withOpenAIRoutes(AdapterByModel, kserveRoutes()...) }

func tgiRoutes() []routeGroup {
	return append(withOpenAIRoutes(AdapterByModel,
		inferenceRoutes(AdapterByModel, "POST", "/ /generate /generate_stream /invocations /vertex /tokenize /chat_tokenize"),
		harmlessRoutes("GET", "/ /info /ping /docs /docs/{file} /api-doc/openapi.json")), kserveRoutes()...)
}
