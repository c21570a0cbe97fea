# Purpose: compare llmos.map with submitit's local executor
# Options: COUNT=n

SUBMITIT := $(CACHE)/submitit-1.5.4

$(SUBMITIT)/submitit:
	$(call pip-install,submitit,$(SUBMITIT))

run: programs $(SUBMITIT)/submitit
	@$(RUN_BENCHMARK) -bin $(BIN) -packages $(SUBMITIT) $(if $(COUNT),-count $(COUNT))
