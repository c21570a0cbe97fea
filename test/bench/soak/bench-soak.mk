# Purpose: run at full load for an hour and check that memory, descriptors, goroutines and files level off
# Options: FOR=TIME AGENTS=n PROFILES=DIR

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(FOR),-for $(FOR)) $(if $(AGENTS),-agents $(AGENTS)) $(if $(PROFILES),-profiles "$(PROFILES)")
