# Purpose: send generated valid and invalid requests to the HTTP API for ten minutes
# Options: FOR=TIME
# Minutes: 11
# When: after changes to the HTTP API

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_REQUESTS=$(or $(FOR),10m) go test -count=1 -v -timeout 2h -run TestFuzzedAPIRequestsCauseNoServerError ./test/e2e
