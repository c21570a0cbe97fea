# Purpose: measure server load from AGENTS=n agents and from 10% as many: idle, with ten tasks each, and during failover

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(AGENTS),-agents $(AGENTS))
