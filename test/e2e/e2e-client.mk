# Purpose: generate a Python client from the OpenAPI document and run a job with it; installs the generator from PyPI
# Minutes: 3
# When: after changes to the HTTP API

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_CLIENT=1 go test -count=1 -v -run TestGeneratedOpenAPIClientRunsJob ./test/e2e
