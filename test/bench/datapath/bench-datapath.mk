# Purpose: measure and check the network bytes and disk space of sharded checkpoints on each node; needs root
# Options: NODES=a,b MIB=n

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(NODES),-nodes $(NODES)) $(if $(MIB),-mib $(MIB))
