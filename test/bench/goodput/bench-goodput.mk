# Purpose: measure goodput under real failures and on 16,384 simulated GPUs
# Options: PARTS=real,large,loss,slow,simulated BASE=COMMIT TIMES=5 WRITE=1 PYTHON=BINARY

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(PARTS),-parts $(PARTS)) $(if $(BASE),-base $(BASE)) $(if $(TIMES),-times $(TIMES)) \
	  $(if $(WRITE),-write) $(if $(PYTHON),-python "$(PYTHON)") $(if $(SETUPS),-setups $(SETUPS)) $(if $(FAILURES),-failures "$(FAILURES)") $(if $(SAVE),-save $(SAVE))
