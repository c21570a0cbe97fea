package taskconventions

import (
	"cmp"
	"strings"
)

const (
	// DefaultVolumeLimit is the size limit of a volume whose creator has set none.
	DefaultVolumeLimit = 100 << 30
	// MaxVolumeMounts limits the volumes of one job.
	MaxVolumeMounts = 8
	// VolumeIDLength is the number of hexadecimal digits in the ID of a volume.
	VolumeIDLength = 32
	// MaxVolumeNameLength is below VolumeIDLength, so a name is never taken for an ID.
	MaxVolumeNameLength = VolumeIDLength - 1
	// VolumeNameHint states the rule of IsValidVolumeName.
	VolumeNameHint = "use up to 31 lowercase letters, digits and inner hyphens"
	// VolumeContentName is the name of the stored content of every volume.
	VolumeContentName = ".llmos-volume"
	// VolumeDataDir is the directory in that content with the files that tasks and users see.
	VolumeDataDir = "data"
	// VolumeInstalledFile exists in that content once the volume has a complete copy of a job's code and
	// environment.
	VolumeInstalledFile = "installed"
	// VolumeWorkspaceFile exists in that content if the volume is a workspace. It has the encoded JobSpec.
	VolumeWorkspaceFile = "workspace"
	// VolumePrefix starts the name of every artifact with the versions of a volume.
	VolumePrefix = "_volume."

	defaultVolumeSaveIntervalMS = 5 * 60 * 1000
)

// VolumeSaveIntervalMS returns the time between the versions of a volume in use, given the volume's setting.
func VolumeSaveIntervalMS(setting int64) int64 { return cmp.Or(setting, defaultVolumeSaveIntervalMS) }

// IsValidVolumeName reports whether name consists of lowercase letters, digits and inner hyphens. Such a
// name is also valid for a job and a host, and maps to its own environment variable.
func IsValidVolumeName(name string) bool {
	if name == "" || len(name) > MaxVolumeNameLength || name[0] == '-' || name[len(name)-1] == '-' {
		return false
	}
	return strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
}

// IsVolumeID reports whether text has the form of a volume's ID.
func IsVolumeID(text string) bool {
	return len(text) == VolumeIDLength && strings.Trim(text, "0123456789abcdef") == ""
}

// IsValidProjectDir reports whether name can be the directory of the code in a workspace's home directory.
func IsValidProjectDir(name string) bool {
	return name != "" && name != "." && name != ".." && len(name) <= 255 && !strings.ContainsAny(name, "/\x00")
}

// VolumeEnvName returns the environment variable that holds the path of a mounted volume.
func VolumeEnvName(volume string) string {
	return EnvPrefix + "VOLUME_" + strings.ToUpper(strings.ReplaceAll(volume, "-", "_"))
}

// VolumeArtifact returns the name of the artifact with the stored versions of a volume.
func VolumeArtifact(volumeID string) string { return VolumePrefix + volumeID }
