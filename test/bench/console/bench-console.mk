# Purpose: measure the web console in Chromium with 1,000 nodes, 100,000 jobs, a leader kill and a sweep
# Options: PARTS=failover,large,sweep NODES=n JOBS=n OPEN=1h

run: programs
	$(CONSOLE)/build node_modules/.cache/llmos-test
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(PARTS),-parts $(PARTS)) $(if $(NODES),-nodes $(NODES)) $(if $(JOBS),-jobs $(JOBS)) $(if $(OPEN),-open $(OPEN))
