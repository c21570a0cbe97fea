# Purpose: measure GPUs left idle while jobs are pending, over a simulated week on 64 nodes
# Options: SEED=n DAYS=n NODES=n BASE=COMMIT

run:
	@$(RUN_BENCHMARK) \
	  -seed $(SEED) $(if $(DAYS),-days $(DAYS)) $(if $(NODES),-nodes $(NODES)) $(if $(BASE),-base "$(BASE)")
