# Purpose: run Lightning on several devices and nodes; installs Lightning and PyTorch from PyPI (6 GB in ~/.cache)
# Minutes: 5, plus 10 to install 6 GB
# When: before a release, and after changes to agent/taskenv

run: programs
	LIGHTNING=1 deploy/jobs/frameworks.sh $(FRAMEWORKS)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_LIGHTNING=1 go test -count=1 -v -timeout 25m -run Lightning ./test/external/frameworks
