# Purpose: create, extend and upgrade a cluster with llmos setup on hosts with sshd and systemd
# Options: TESTS=PATTERN
# Needs: root debootstrap
# Minutes: 8, plus 3 to install Debian
# When: after changes to cmd/llmos/setup, llmos service install or the systemd units

SSH_HOST_IMAGE := $(CACHE)/ssh-host-bookworm

run:
	test/external/sshsetup/host image $(SSH_HOST_IMAGE)
	agent/shimbinary/build
	go build -ldflags "-s -w -X main.version=0.2.0" -o $(BIN)/ssh/old/ ./cmd/llmos
	go build -ldflags "-s -w -X main.version=0.3.0" -o $(BIN)/ssh/new/ ./cmd/llmos
	LLMOS_TEST_SSH_BIN=$(CURDIR)/$(BIN)/ssh LLMOS_TEST_SSH_IMAGE=$(SSH_HOST_IMAGE) \
		go test -count=1 -v -vet=off -timeout 20m -exec $(CURDIR)/test/isolate -run '$(TESTS)' ./test/external/sshsetup
