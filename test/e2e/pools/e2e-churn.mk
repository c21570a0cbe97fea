# Purpose: let 1,000 simulated agents join and leave, and check that the node list and the metrics shrink again
# Minutes: 3
# When: after changes to ephemeral nodes, or to metrics with a node label

run: build
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -vet=off -exec $(CURDIR)/test/isolate ./test/e2e/pools -run TestEphemeralNodesLeaveNoTrace -agents 1000
