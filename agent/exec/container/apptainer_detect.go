package container

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// Names of the supported binaries.
const (
	apptainerName   = "apptainer"
	singularityName = "singularity"
)

// minApptainerVersions are the first versions with --no-eval, which passes environment values
// without shell evaluation.
var minApptainerVersions = map[string][2]int{apptainerName: {1, 1}, singularityName: {3, 10}}

// DetectedApptainer describes the host's Apptainer or Singularity installation.
type DetectedApptainer struct {
	Kind    string // "apptainer" or "singularity"; empty if neither is installed
	Path    string
	Version string
}

// ApptainerFingerprint returns a string that changes when the Apptainer binary is replaced, without
// running the binary. The result is empty if there is no binary.
func ApptainerFingerprint() string {
	path, err := findApptainerBinary()
	if err != nil {
		return ""
	}
	info, err := os.Stat(path)
	if err != nil {
		return ""
	}
	return path + " " + info.ModTime().String()
}

// findApptainerBinary searches PATH for apptainer, then singularity. It resolves symbolic links,
// because singularity may be a link to apptainer.
func findApptainerBinary() (string, error) {
	path, err := exec.LookPath(apptainerName)
	if err != nil {
		path, err = exec.LookPath(singularityName)
	}
	if err != nil {
		return "", err
	}
	return filepath.EvalSymlinks(path)
}

// DetectApptainer runs the installed binary to determine the kind and version. It returns the zero
// value if no binary is installed, and an error if the binary is unusable.
func DetectApptainer(ctx context.Context) (DetectedApptainer, error) {
	path, err := findApptainerBinary()
	if err != nil {
		return DetectedApptainer{}, nil
	}
	output, err := exec.CommandContext(ctx, path, "--version").Output()
	if err != nil {
		return DetectedApptainer{}, fmt.Errorf("cannot get the version of %s: %w", path, err)
	}
	return parseApptainerVersion(path, string(output))
}

// parseApptainerVersion parses the output of --version, such as "singularity-ce version
// 3.11.4-jammy", and rejects versions that are too old.
func parseApptainerVersion(path, output string) (DetectedApptainer, error) {
	name, version, _ := strings.Cut(strings.TrimSpace(output), " version ")
	found := DetectedApptainer{Kind: singularityName, Path: path, Version: version}
	if strings.HasPrefix(name, apptainerName) {
		found.Kind = apptainerName
	}
	var major, minor int
	if _, err := fmt.Sscanf(version, "%d.%d", &major, &minor); err != nil {
		return DetectedApptainer{}, fmt.Errorf("cannot parse the version output of %s: %q", path, output)
	}
	if minVersion := minApptainerVersions[found.Kind]; major < minVersion[0] || major == minVersion[0] && minor < minVersion[1] {
		return DetectedApptainer{}, fmt.Errorf("%s is version %s, but running images requires %d.%d or later", path, version, minVersion[0], minVersion[1])
	}
	return found, nil
}
