# Purpose: measure CLI time and memory at 1, 10 and 100 times the typical input size, and above each limit
# Options: ONLY=WORD

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(ONLY),-only "$(ONLY)")
