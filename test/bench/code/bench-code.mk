# Purpose: measure the start of a job after a one-line edit of a project with 5,000 files and 200 MB

run: build
	@$(RUN_BENCHMARK) -bin $(BIN)
