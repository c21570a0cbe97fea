// Package shimbinary embeds the standalone shim binary and installs it in the agent's data directory.
// The llmos binary can also act as the shim, but it is larger and slower to start.
//
// Run agent/shimbinary/build before building llmos to produce the embedded binary.
package shimbinary

import (
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"time"

	"llmos/proto/util/atomicfile"
)

//go:embed program
var embeddedShim embed.FS

const (
	maxBinaryBytes = 64 << 20 // limit on the decompressed size
	testRunTimeout = 10 * time.Second
)

// Install installs the shim binary in dir if necessary and returns its path. Installing
// replaces the whole directory, which does not affect running shims. Install returns "" if llmos
// was built without the embedded shim.
func Install(ctx context.Context, dir string) (string, error) {
	compressed, err := embeddedShim.ReadFile("program/" + runtime.GOARCH + ".gz")
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	} else if err != nil {
		return "", err
	}
	return installCompressed(ctx, dir, compressed)
}

func installCompressed(ctx context.Context, dir string, compressed []byte) (string, error) {
	sum := sha256.Sum256(compressed)
	path := filepath.Join(dir, "llmos-shim-"+hex.EncodeToString(sum[:8]))
	if checkExecutable(ctx, path) == nil {
		return path, nil
	}
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", err
	}
	r, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return "", fmt.Errorf("cannot extract the task shim binary: %w", err)
	}
	// Stream the binary, because a copy in memory would double the agent's peak memory.
	// The user of a container can run the binary through a mount.
	err = atomicfile.WriteFunc(path, 0o755, func(w io.Writer) error {
		_, err := io.Copy(w, io.LimitReader(r, maxBinaryBytes))
		return err
	})
	if err != nil {
		return "", fmt.Errorf("cannot extract the task shim binary: %w", err)
	}
	return path, checkExecutable(ctx, path)
}

// checkExecutable runs the binary once, to detect a noexec file system or a corrupt file.
func checkExecutable(ctx context.Context, path string) error {
	ctx, cancel := context.WithTimeout(ctx, testRunTimeout)
	defer cancel()
	return exec.CommandContext(ctx, path).Run()
}
