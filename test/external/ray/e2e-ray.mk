# Purpose: run Ray Train on three agents and lose nodes, and run two Ray jobs on one host
# Options: TESTS=PATTERN RAY=ENVIRONMENT
# Needs: root micromamba
# Minutes: 5, plus 3 to install Ray and PyTorch
# When: after changes to agent/ray, or to how tasks receive signals

RAY ?= $(CACHE)/ray-2.61.0

$(RAY)/bin/ray:
	[ -x $(RAY)/bin/torchrun ] || micromamba create -y -q -p $(RAY) -c conda-forge python=3.11 pytorch-cpu=2.13.0 pip
	$(RAY)/bin/python -m pip install -q --disable-pip-version-check --root-user-action ignore 'ray[default,train]==2.61.0'

# Ray's head contacts cloud metadata addresses, so the tests skip themselves outside test/isolate's namespaces.
run: build $(RAY)/bin/ray
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_RAY=$(RAY) go test -count=1 -v -vet=off -timeout 30m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/external/ray
