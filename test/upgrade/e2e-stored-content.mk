# Purpose: pull and use the directories that each release since 0.8.0 stored by each route
# Minutes: 2
# When: after changes to how llmos reads or extracts stored directories

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ALL_RELEASES=1 \
		go test -count=1 -v -exec $(CURDIR)/test/isolate -run TestContentOfOldRelease ./test/upgrade
