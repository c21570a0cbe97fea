# Purpose: train across two NAT sites with slow links; measure the loss, the bytes and the memory, and cut off and kill sites
# Options: TESTS=PATTERN TORCH=ENVIRONMENT
# Needs: root micromamba
# Minutes: 30, plus 2 to install PyTorch
# When: after changes to llmos.torch.Sites or to fsm/rounds

TORCH ?= $(CACHE)/sites-torch-2.13.0

$(TORCH)/bin/accelerate:
	micromamba create -y -q -p $(TORCH) -c conda-forge python=3.11 pytorch-cpu=2.13.0 transformers=5.17.0 accelerate numpy

run: programs $(TORCH)/bin/accelerate
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_TORCH=$(TORCH) \
		go test -count=1 -v -vet=off -timeout 90m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/e2e/sites
