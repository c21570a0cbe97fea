# Purpose: test every route of vLLM on CPUs through a gateway, and weights that follow training (7 GB in ~/.cache)
# Minutes: 4, plus up to 10 to install the engine
# When: after changes to proto/inference, or to routing in server/gateway

run: programs
	test/e2e/serve/engines/install.sh vllm $(ENGINE_CACHE)/vllm
	LLMOS_TEST_VLLM=$(ENGINE_CACHE)/vllm $(REAL_ENGINE_TEST) -run TestRealVLLM
