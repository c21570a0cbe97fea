# Purpose: measure the bytes read and sent for a checkpoint in a directory with 20 older saves

run: programs
	@go build -o $(BIN)/saves ./test/bench/saves && test/isolate $(BIN)/saves -bin $(BIN)
