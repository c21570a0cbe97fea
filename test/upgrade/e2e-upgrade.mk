# Purpose: build the latest release and upgrade a running cluster of it
# Options: BASE=COMMIT for an earlier release in test/harness/releases/releases.txt
# Minutes: 4
# When: in CI, and before a release for each earlier commit in test/harness/releases/releases.txt

# The skipped tests read stored data and do not depend on BASE. `make test-all` runs them.
run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_BASE=$(or $(BASE),$(LATEST_RELEASE)) LLMOS_TEST_UPGRADE=1 go test -count=1 -v -timeout 20m \
		-skip '^TestDataDirsOfOldReleases|^TestJobResumesFrom.*OfOldRelease$$' ./test/upgrade
