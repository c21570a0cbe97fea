# Purpose: run recovery drills with SeaweedFS, PyTorch and Prometheus
# Needs: root micromamba
# Minutes: 10
# When: after changes to stores, node departure, metrics or alerts

DRILL_PROGRAMS ?= $(CACHE)/drills

run: programs frameworks
	[ -x $(DRILL_PROGRAMS)/bin/weed ] || micromamba create -y -q -p $(DRILL_PROGRAMS) -c conda-forge seaweedfs prometheus
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_DRILL_PROGRAMS=$(DRILL_PROGRAMS)/bin LLMOS_TEST_TORCH_PYTHON=$(CACHE)/frameworks/torch/bin/python \
		go test -count=1 -v -timeout 30m -exec $(CURDIR)/test/isolate -run '$(DRILL)' ./test/external/drills
