# Purpose: test Slurm's commands, including Lightning's requeue; installs what e2e-lightning installs
# Minutes: 3, plus the installation of e2e-lightning
# When: after changes to agent/slurmnode, or to signals and requeue

run: build
	LIGHTNING=1 deploy/jobs/frameworks.sh $(FRAMEWORKS)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_LIGHTNING_PYTHON=$(CURDIR)/$(BIN)/frameworks/lightning/bin/python go test -count=1 -v -timeout 20m -exec $(CURDIR)/test/isolate ./test/e2e/sbatch
