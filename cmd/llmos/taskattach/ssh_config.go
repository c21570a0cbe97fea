package taskattach

import (
	"errors"
	"os"
	"path/filepath"
	"strings"

	"llmos/proto/util/atomicfile"
)

// SSHConfigFileName is the name of the file in ~/.ssh that holds the llmos host entry.
const SSHConfigFileName = "llmos.config"

// InstallSSHConfig writes text to SSHConfigFileName in dir, and adds an Include line to the main
// SSH config file if needed.
func InstallSSHConfig(dir, text string) (file string, err error) {
	file = filepath.Join(dir, SSHConfigFileName)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return file, err
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		return file, err
	}
	config := filepath.Join(dir, "config")
	if real, err := filepath.EvalSymlinks(config); err == nil {
		config = real
	}
	const line = "Include " + SSHConfigFileName + "\n"
	before, err := os.ReadFile(config)
	if err != nil && !errors.Is(err, os.ErrNotExist) || strings.Contains("\n"+strings.ReplaceAll(string(before), "\r\n", "\n"), "\n"+line) {
		return file, err
	}
	// The line comes first, or the Include would be part of a Host block.
	return file, atomicfile.Write(config, append([]byte(line), before...), 0o600)
}
