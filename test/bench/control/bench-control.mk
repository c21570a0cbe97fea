# Purpose: measure the control plane: submit and start latency, jobs/s versus bare processes, failover, memory
# Options: NOMAD=BINARY adds Nomad

run: programs
	@$(BIN)/control -bin $(BIN)
