# Purpose: measure how long revoked access still works on any of three servers

run: build
	@$(RUN_BENCHMARK) -bin $(BIN)
