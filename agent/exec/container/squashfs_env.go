package container

import (
	"bytes"
	_ "embed"
	"os"
	"path/filepath"
	"sync"

	"llmos/agent/taskfs"
)

//go:embed squashfs_env.sh
var squashFSEnvScript []byte

// envScriptMu serializes the creation of the script by concurrent steps.
var envScriptMu sync.Mutex

// SquashFSEnvMounts returns the mounts that give a plain SquashFS image its environment variables and
// the GPU driver's libraries. Such an image lacks the scripts that do this in a SIF image. The script
// is written to dir.
func SquashFSEnvMounts(files *taskfs.Dir, image, dir string) ([]BindMount, error) {
	head, err := readImageHeader(files, image)
	if err != nil || !bytes.HasPrefix(head, []byte(squashFSMagic)) {
		return nil, err
	}
	envScriptMu.Lock()
	defer envScriptMu.Unlock()
	script := filepath.Join(dir, "image-env.sh")
	if _, err = os.Lstat(script); err != nil {
		err = os.WriteFile(script, squashFSEnvScript, 0o644)
	}
	// Apptainer applies the job's variables only after a script with this name.
	return []BindMount{{Source: script, Target: "/.singularity.d/env/99-base.sh", ReadOnly: true}}, err
}
