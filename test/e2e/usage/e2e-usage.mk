# Purpose: compare the reported GPU hours with a scripted workload, across a leader change
# Minutes: 6
# When: after changes to how GPU utilization is sampled or charged

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_USAGE=1 go test -count=1 -v -timeout 15m -exec $(CURDIR)/test/isolate -run Accurate ./test/e2e/usage
