# Purpose: check 100 versions of a volume in which SQLite and git commit without pause, and then lose the node
# Minutes: 7
# When: after changes to how nodes store a volume that a task is using

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_VOLUME_VERSIONS=100 \
		go test -count=1 -v -timeout 30m -exec $(CURDIR)/test/isolate -run TestVersionsOfBusyVolume ./test/e2e/laptop
