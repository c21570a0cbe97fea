# Purpose: check the address that NCCL would take in each kind of task, and run Gloo, on several host networks
# Needs: root micromamba
# Minutes: 4, plus 2 to install Apptainer
# When: after changes to agent/tasknet, or to the network settings of tasks

# The tasks run as the user nobody, so Apptainer cannot be in root's home directory.
APPTAINER ?= /opt/llmos-test/apptainer

run: programs frameworks
	[ -x $(APPTAINER)/bin/apptainer ] || micromamba create -y -q -p $(APPTAINER) -c conda-forge apptainer squashfs-tools squashfuse
	LLMOS_TEST_APPTAINER_DIR=$(APPTAINER)/bin LLMOS_TEST_TORCH_PYTHON=$(CACHE)/frameworks/torch/bin/python $(GO_TEST) -v ./test/e2e/networks
