# Purpose: measure the time from killing a host or a rank to the next training step
# Options: ROUNDS=n

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(ROUNDS),-rounds $(ROUNDS))
