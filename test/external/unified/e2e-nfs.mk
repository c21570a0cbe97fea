# Purpose: test jobs, checkpoints and an outage on an emulated host with real NFS
# Options: TESTS=PATTERN ACCEL=kvm
# Needs: qemu-system-x86_64 busybox
# Minutes: 15
# When: after changes to job directories, directory stores, or how the agent accesses users' paths

run: build
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) $(EMULATED_TEST) -run '$(TESTS)' ./test/external/unified
