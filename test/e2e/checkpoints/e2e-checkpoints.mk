# Purpose: resume the Trainer, Lightning, Accelerate and torch.distributed.checkpoint on nodes that share no files
# Options: TESTS=PATTERN
# Needs: micromamba
# Minutes: 14, plus 5 to install the frameworks
# When: before a release, and after changes to how agent/checkpoint and agent/content detect or restore checkpoints

SAVERS := $(CACHE)/savers

# pip does not contact the registry if these versions are already installed.
run: programs
	[ -x $(SAVERS)/bin/torchrun ] || micromamba create -y -q -p $(SAVERS) -c conda-forge python=3.11 pytorch-cpu=2.13.0 pip
	$(SAVERS)/bin/python -m pip install -q --disable-pip-version-check --root-user-action ignore torch==2.13.0 transformers==5.27.1 accelerate==1.16.0 lightning==2.6.6
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_SAVERS_PYTHON=$(SAVERS)/bin/python \
		go test -count=1 -v -timeout 45m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/e2e/checkpoints
