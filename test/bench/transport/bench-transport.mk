# Purpose: compare transfers with TCP, TLS, gRPC, rsync and scp on rate-limited links
# Options: CASES=a,b; BASE=COMMIT for the case fast

run:
	@$(RUN_BENCHMARK) -cases "$(CASES)" -base "$(BASE)"
