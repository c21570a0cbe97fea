# Purpose: measure server memory, query latency, backups and joins after a million finished jobs
# Options: JOBS=n

run: programs
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(JOBS),-jobs $(JOBS))
