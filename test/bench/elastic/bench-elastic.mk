# Purpose: run Pollux's workloads under Tiresias, FIFO and the llmos elastic policy
# Options: POLLUX=DIR

POLLUX ?= $(TRACES)/pollux

run:
	@go run ./test/bench/elastic -pollux $(POLLUX) $(if $(LOADS),-loads $(LOADS))
