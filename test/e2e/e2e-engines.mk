# Purpose: stop, kill and upgrade Docker and Podman while a training job, a service and a shell run, BREAKS times each
# Needs: root dockerd podman
# Minutes: 15
# When: after changes to the Docker and Podman support

run: programs
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINE_BREAKS=$(or $(BREAKS),10) go test -count=1 -v -timeout 2h -run TestJobsSurviveContainerRuntimeRestart ./test/e2e
