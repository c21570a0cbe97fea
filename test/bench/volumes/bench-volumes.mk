# Purpose: time a version of a volume in use after one edit, next to restic
# Options: FILES=50000
# Needs: restic

FILES ?= 50000

run: programs
	@go build -o $(BIN)/volumes ./test/bench/volumes && test/isolate $(BIN)/volumes -bin $(BIN) -files $(FILES)
