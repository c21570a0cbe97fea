# Purpose: measure saving, pulling and resuming from outputs of 10,000 to 1,000,000 files
# Options: FILES=a,b; FLAT=1 uses one directory

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(FILES),-files $(FILES)) $(if $(FLAT),-flat)
