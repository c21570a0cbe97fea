# Purpose: reopen a workspace with 50,000 files, and log the times
# Minutes: 3
# When: after changes to volumes or workspaces

run: programs $(LLMOS_TEST_UV)/bin/uv
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_WORKSPACE_FILES=50000 go test -count=1 -v -run TestWorkspaceReopensOnAnotherNode ./test/e2e/laptop
