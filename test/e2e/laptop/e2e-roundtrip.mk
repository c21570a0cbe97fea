# Purpose: store, edit and read 2,000 generated directories by each route
# Options: DIRECTORIES=N, and SEED=N for other directories
# Minutes: 30
# When: after changes to how llmos lists, stores or extracts directories

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_DIRECTORIES=$(or $(DIRECTORIES),2000) LLMOS_TEST_SEED=$(or $(SEED),1) \
		go test -count=1 -v -timeout 2h -exec $(CURDIR)/test/isolate -run TestDirectoriesReturnUnchanged ./test/e2e/laptop
