# Purpose: compare gateway overhead with direct calls, nginx and Go's reverse proxy

run:
	@$(RUN_BENCHMARK)
