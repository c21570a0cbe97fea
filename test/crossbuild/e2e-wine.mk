# Purpose: run the Windows client under Wine against llmos dev; needs Debian's wine and wine64
# Needs: wine
# Minutes: 1, plus 5 for the first Windows build
# When: after changes to files named *_windows.go, or to how the CLI handles local files

run: build $(ZIG)/ziglang/zig
	CGO_ENABLED=0 GOOS=windows GOARCH=amd64 go build -o $(BIN)/ ./cmd/llmos
	test/crossbuild/wine $(BIN) $(ZIG)/ziglang/zig
