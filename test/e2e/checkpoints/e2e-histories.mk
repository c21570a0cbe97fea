# Purpose: run random histories of whole jobs with real processes, and compare the jobs' files with a shared directory
# Options: HISTORIES=20
# Needs: root
# Minutes: 4
# When: before a release, and after changes to how agents store, restore or return the files of a job

HISTORIES ?= 20

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_HISTORIES=$(HISTORIES) \
		go test -count=1 -v -timeout 0 -exec $(CURDIR)/test/isolate -run TestJobHistoriesWithRealProcesses ./test/e2e/checkpoints
