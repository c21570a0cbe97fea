# Purpose: compare gateway overhead with direct calls, nginx, Go's reverse proxy, and smg and vllm-router if installed

run:
	@$(RUN_BENCHMARK)
