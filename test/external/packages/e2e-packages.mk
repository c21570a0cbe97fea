# Purpose: install the .deb and the wheel into empty root file systems, run jobs there, and upgrade during a job
# Minutes: 6
# When: in CI

run:
	rm -rf $(BIN)/packages
	$(MAKE) packages ARCHES=amd64 CLIENTS= IMAGES=
	LLMOS_TEST_PACKAGES=$(CURDIR)/$(BIN)/packages go test -count=1 -v -timeout 15m ./test/external/packages
