# Purpose: test SmolLM2-135M and services with real clients, a browser and nginx, and run the fault tests of test-all at full length
# Options: SEQUENCES=n
# Minutes: 12, or 35 with SEQUENCES=100
# When: before a release, and after changes to server/gateway or server/serving

run: programs
	@deploy/jobs/engines.sh --clients
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINES=1 go test -count=1 -v -timeout $(if $(SEQUENCES),2h,30m) ./test/e2e/serve
