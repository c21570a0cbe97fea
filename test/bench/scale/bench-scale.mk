# Purpose: measure submit rate, CPU and memory with long queues
# Options: QUEUES=a,b; STATE=n uses one server; NOMAD=BINARY

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) $(if $(QUEUES),-queues $(QUEUES)) $(if $(STATE),-state $(STATE))
