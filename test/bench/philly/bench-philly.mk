# Purpose: compare queue orderings on the Philly trace, and run Kueue's workload generator
# Options: PHILLY=DIR

PHILLY ?= $(TRACES)/philly

run: build
	@$(RUN_BENCHMARK) -bin $(BIN) -philly "$(PHILLY)" $(if $(PRODUCT),-product $(PRODUCT))
