# Purpose: test task limits on an emulated kernel that has only cgroup v2
# Options: TESTS=PATTERN ACCEL=kvm
# Needs: qemu-system-x86_64 busybox
# Minutes: 10
# When: after changes to task limits in agent/exec

# Container runtimes take minutes under emulation, so their tests run only if TESTS selects them.
CGROUP2_TESTS = Memory|Limit|OOM|ForkBomb|Device|Weight|RanksShareShm|DaemonizedChildren|ReusedShim|IdleShim|BaseCgroup

run:
	$(EMULATED_TEST) -run '$(or $(TESTS),$(CGROUP2_TESTS))' $(if $(TESTS),,-skip '/(docker|podman)') ./agent/exec ./agent/exec/cgroup
