# Purpose: install projects with the real build backends, and share one build among 16 agents
# Needs: root
# Minutes: 30, plus 3 to download 3.3 GB
# When: after changes to code upload, environment builds or imports

run: programs $(LLMOS_TEST_UV)/bin/uv $(LLMOS_TEST_CLOUDPICKLE)/cloudpickle
	test/e2e/laptop/prefill.sh $(LAPTOP_CACHE)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_PREFILLED=$(LAPTOP_CACHE) LLMOS_TEST_AGENTS=16 LLMOS_TEST_EDITS=60 go test -count=1 -v -timeout 1h ./test/e2e/laptop
