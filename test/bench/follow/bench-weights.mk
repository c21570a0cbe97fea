# Purpose: measure how fast 1 GiB of changed weights reaches replicas, beside a full copy and XOR with zstd; needs root
# Options: MIB=n RUNS=n BUSY=n IN=DIR

run: build
	@$(if $(IN),export TMPDIR="$(IN)";) $(RUN_BENCHMARK) -bin $(BIN) \
	  $(if $(MIB),-mib $(MIB)) $(if $(RUNS),-runs $(RUNS)) $(if $(BUSY),-busy $(BUSY))
