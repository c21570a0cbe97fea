# Purpose: test every route of SGLang on CPUs through a gateway, and weights that follow training (7 GB in ~/.cache)
# Minutes: 4, plus up to 10 to install the engine
# When: after changes to proto/inference, or to routing in server/gateway

run: programs
	test/e2e/serve/engines/install.sh sglang $(ENGINE_CACHE)/sglang
	LLMOS_TEST_SGLANG=$(ENGINE_CACHE)/sglang $(REAL_ENGINE_TEST) -run TestRealSGLang
