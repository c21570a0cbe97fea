# Purpose: compare generated images in the sandbox with Docker, and run NVIDIA's CDI hook without a GPU
# Options: TESTS=PATTERN STACKS=300 SEED=n
# Needs: root dockerd docker runc busybox gcc
# Minutes: 8
# When: after changes to agent/image, or to how agent/exec runs imported images

STACKS ?= 300
CDI_TOOLKIT := v1.20.3
CDI_HOOK := $(CACHE)/nvidia-container-toolkit-$(CDI_TOOLKIT)/nvidia-cdi-hook

$(CDI_HOOK):
	GOBIN=$(@D) go install github.com/NVIDIA/nvidia-container-toolkit/cmd/nvidia-cdi-hook@$(CDI_TOOLKIT)

run: build $(CDI_HOOK)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) go test -count=1 -v -vet=off -timeout 60m -exec $(CURDIR)/test/isolate -run '$(TESTS)' \
		./test/external/images -images $(STACKS) -seed $(SEED) -cdi-hook $(CDI_HOOK)
