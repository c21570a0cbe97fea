# Purpose: compare placement with FGD on the openb traces
# Options: LISTS=a,b OPENB=DIR SEEDS=n DEPARTURES=n

OPENB ?= $(TRACES)/openb
SEEDS ?= 10

run:
	@$(RUN_BENCHMARK) -openb "$(OPENB)" -lists "$(LISTS)" -seeds "$(SEEDS)" $(if $(DEPARTURES),-departures "$(DEPARTURES)")
