# Purpose: measure the start and the disk space of tasks whose environment is PyTorch (5.5 GiB); needs root

run: build $(LLMOS_TEST_UV)/bin/uv
	test/e2e/laptop/prefill.sh $(LAPTOP_CACHE)
	@$(RUN_BENCHMARK) -bin $(BIN) -wheels $(LAPTOP_CACHE)/wheels -uv $(LLMOS_TEST_UV)/bin/uv
