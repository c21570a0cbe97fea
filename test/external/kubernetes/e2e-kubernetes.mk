# Purpose: install the Helm chart on a one-node Kubernetes cluster, and run the Compose file with Docker
# Options: TESTS=PATTERN
# Needs: root micromamba mmdebstrap dockerd
# Minutes: 15, plus 2 to install Kubernetes
# When: after changes to deploy/helm, deploy/compose, the container image, or how servers and agents join and leave

KUBE_TOOLS ?= $(CACHE)/kubernetes

run:
	[ -x $(KUBE_TOOLS)/bin/coredns ] || micromamba create -y -q -p $(KUBE_TOOLS) -c conda-forge \
		kubernetes-server kubernetes-node kubernetes-client kubernetes-helm etcd coredns docker-compose
	$(MAKE) image ARCHES=amd64
	LLMOS_TEST_PACKAGES=$(CURDIR)/$(BIN)/packages KUBE_TOOLS=$(KUBE_TOOLS) go test -count=1 -v -timeout 40m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/external/kubernetes
