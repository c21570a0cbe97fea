# Purpose: train two models with every gradient encoding and plot the loss curves
# Options: OUT=DIR

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) -out "$(or $(OUT),.)"
