# Purpose: measure scheduling decisions per second on one core

run:
	@$(RUN_BENCHMARK)
