package taskenv

import (
	"strings"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// setBaseEnv sets the standard environment variables, such as PATH, HOME, TMPDIR and the cache
// locations. For a container, the image provides PATH and the cache locations. A Slurm job uses the
// caches in its submitter's home directory.
func (s Site) setBaseEnv(a *pb.Assignment, set func(name, value string)) {
	dir, home := s.shortPathIfLinked(s.TaskDir(a.GetTask().GetId())), s.homeDir(a)
	temp := exec.TempDir(dir)
	if RunsInContainer(a) {
		set("LLMOS_IMAGE", a.GetRole().GetImage())
		temp = "/tmp"
	} else {
		set("PATH", taskconventions.DefaultPath)
	}
	set("HOME", home)
	set("USER", s.effectiveUserName(a))
	set("LANG", "C.UTF-8")
	set("TMPDIR", temp)
	// Python buffers 8 KiB of output to a pipe, which would delay or lose logs and progress.
	set("PYTHONUNBUFFERED", "1")
	if cache := attachedCacheDir(s.TaskDir(a.GetTask().GetId())); cache != "" && !RunsInContainer(a) && !a.GetSlurm() {
		isSet := func(name string) bool { _, own := a.GetRole().GetEnv()[name]; return own }
		for _, v := range processsetup.CacheEnv(cache, home, exec.HomeDir(dir), isSet) {
			name, value, _ := strings.Cut(v, "=")
			set(name, value)
		}
	}
}

// roleEnvValue returns the value of one of the role's environment variables. In PATH, ${PATH}
// expands to the default path. For a container, the shim does that expansion, because only it has
// the image's PATH.
func roleEnvValue(a *pb.Assignment, name string) string {
	value := a.GetRole().GetEnv()[name]
	if name == "PATH" && !RunsInContainer(a) {
		return taskconventions.ExpandPathVar(value, taskconventions.DefaultPath)
	}
	return value
}

// cacheLinkName is the symlink in a task directory that points to the task's cache.
const cacheLinkName = "cache"
