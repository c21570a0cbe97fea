# Purpose: run the tutorial with TRL and vLLM on hosts that share no files (7 GB in ~/.cache)
# Needs: root
# Minutes: 10, plus the installation of e2e-vllm
# When: after changes to the tutorial, automatic metrics, or serving a job's output

run: programs $(LLMOS_TEST_UV)/bin/uv
	test/e2e/laptop/install_tutorial.sh $(ENGINE_CACHE)/vllm
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_VLLM=$(ENGINE_CACHE)/vllm go test -count=1 -v -vet=off -timeout 40m -run TestTutorial ./test/e2e/laptop
