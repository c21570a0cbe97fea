# Purpose: run a service and an elastic training job on the same GPUs; report and plot utilization, surges and lost work
# Options: OUT=DIR SURGES=n

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) -out "$(or $(OUT),.)" $(if $(SURGES),-surges $(SURGES))
