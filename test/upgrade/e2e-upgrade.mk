# Purpose: build the latest release and upgrade a running cluster of it
# Options: BASE=COMMIT for an earlier release in test/harness/releases/releases.txt
# Minutes: 4
# When: in CI, and before a release for each earlier commit in test/harness/releases/releases.txt

# The skipped tests generate or read stored data. `make test-all` runs those that read it.
run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_BASE=$(or $(BASE),$(LATEST_RELEASE)) LLMOS_TEST_UPGRADE=1 go test -count=1 -v -timeout 20m \
		-skip '^TestGenerateDataDirFixture|^TestDataDirsOfOldReleases|^TestJobResumesFrom.*OfOldRelease$$|^Test(Volumes?|Content)OfOldRelease' ./test/upgrade
