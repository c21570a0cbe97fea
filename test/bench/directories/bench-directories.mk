# Purpose: measure pushes, pulls and job starts with small and large files, versus rsync and restic over SSH
# Options: SHAPES=COUNTxBYTES,... RUNS=3

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(SHAPES),-shapes $(SHAPES)) $(if $(RUNS),-runs $(RUNS))
