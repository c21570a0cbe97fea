# Purpose: run llmos slurm cluster as an ordinary user under real Slurm; needs root and the packages that test/external/slurm/cluster names
# Options: TESTS=PATTERN
# Needs: root slurmctld slurmd sbatch munged
# Minutes: 3
# When: after changes to llmos slurm, or to how agents stop

run: build
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -timeout 20m -exec $(CURDIR)/test/external/slurm/cluster -run '$(TESTS)' ./test/external/slurm
