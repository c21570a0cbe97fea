# Purpose: measure an agent's overhead with 200 idle tasks
# Options: PROBE=5s uses replicas with health probes

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(PROBE),-probe $(PROBE))
