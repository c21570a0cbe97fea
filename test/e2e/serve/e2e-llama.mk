# Purpose: test conda-forge's llama.cpp with the OpenAI and Anthropic clients and lm-eval
# Needs: micromamba
# Minutes: 2, plus 3 to install the engine and the clients
# When: after changes to proto/inference, or to the formats in server/gateway/openai

LLAMA_CACHE ?= $(CACHE)/llama

run: programs engines
	test/e2e/serve/install_llama.sh $(LLAMA_CACHE)
	LLMOS_TEST_BIN=$(CURDIR)/$(BIN) LLMOS_TEST_ENGINES=1 LLMOS_TEST_LLAMA=$(LLAMA_CACHE) go test -count=1 -v -timeout 15m -run TestLlamaServer ./test/e2e/serve
