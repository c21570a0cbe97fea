# Purpose: fail if CPU cost or allocations are over 10% higher than at BASE
# Options: BASE=COMMIT, by default the latest release; PATHS=a,b; SHORT=1 fails only on allocations

run:
	@$(RUN_BENCHMARK) \
	  -base "$(or $(BASE),$(LATEST_RELEASE))" $(if $(SHORT),-short) $(if $(PATHS),-paths "$(PATHS)")
