# Purpose: run the frameworks' unmodified examples, and train the four example jobs while injecting faults
# Minutes: 8
# When: in CI

run: programs frameworks
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_FRAMEWORKS=1 go test -count=1 -v -timeout 25m ./test/external/frameworks ./agent/sdk
