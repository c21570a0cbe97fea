# Purpose: measure push and pull of a model, versus an earlier release and rsync over SSH
# Options: GIB=2 IN=DIR

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(GIB),-gib $(GIB)) $(if $(IN),-in "$(IN)")
