# Purpose: run Slurm steps with PyTorch and MPI in real Apptainer containers
# Needs: root micromamba mpicc
# Minutes: 2, plus 2 to install Apptainer
# When: after changes to the containers of Slurm steps

# The tasks run as the user nobody, so Apptainer cannot be in root's home directory.
APPTAINER ?= /opt/llmos-test/apptainer

run: programs frameworks
	[ -x $(APPTAINER)/bin/apptainer ] || micromamba create -y -q -p $(APPTAINER) -c conda-forge apptainer squashfs-tools squashfuse
	LLMOS_TEST_APPTAINER_DIR=$(APPTAINER)/bin $(GO_TEST) -v -p 1 -run 'TestContainerSteps|TestTeamsCannotAccessEachOthersData/container_steps' ./test/e2e/sbatch ./test/e2e/tenants
