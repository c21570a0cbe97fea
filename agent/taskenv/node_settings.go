package taskenv

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/exec"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/util/lazyregexp"
)

// This file handles the environment variables and mounts that a node gives to all of its tasks.

var envNamePattern = lazyregexp.New(`^[A-Za-z_][A-Za-z0-9_]*$`)

// perTaskEnvVars lists variables whose values depend on the task or its image.
var perTaskEnvVars = []string{"PATH", "HOME", "USER", "TMPDIR"}

// CheckNodeEnv returns an error unless every entry is NAME=VALUE with a name that a node may set.
func CheckNodeEnv(entries []string) error {
	for _, entry := range entries {
		name, value, hasValue := strings.Cut(entry, "=")
		switch {
		case !hasValue || !envNamePattern().MatchString(name) || strings.ContainsRune(value, 0):
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid environment variable %s", fault.Quoted(name)).Hint("use NAME=VALUE, such as NCCL_IB_HCA=mlx5")
		case taskconventions.IsReservedEnv(name) || slices.Contains(perTaskEnvVars, name):
			return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "a node cannot set %s, because llmos sets it for each task", name).Hint("remove the variable")
		}
	}
	return nil
}

// ParseNodeMounts parses values of the form /SOURCE[:/TARGET]. Each source must exist. The mounts are
// read-only, because the tasks of all users share them.
func ParseNodeMounts(texts []string) (all []exec.Mount, err error) {
	for _, text := range texts {
		source, target, hasTarget := strings.Cut(strings.TrimSuffix(text, ":ro"), ":")
		if !hasTarget {
			target = source
		}
		if !filepath.IsAbs(source) || !filepath.IsAbs(target) || strings.Contains(target, ":") || filepath.Clean(target) == "/" {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid mount %q", text).
				Hint("use an absolute path such as /opt/amazon, or SOURCE:TARGET such as /etc/topo.xml:/opt/topo.xml; the mount is always read-only")
		}
		if _, err := os.Stat(source); err != nil {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot mount %s: %w", source, err).Hint("create or mount the path before you start the agent")
		}
		m := exec.Mount{Source: filepath.Clean(source), Target: filepath.Clean(target), ReadOnly: true}
		if hasMountAt(all, m.Target) {
			return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "two mounts have the target %s", m.Target).Hint("remove one of them")
		}
		all = append(all, m)
	}
	return all, nil
}

func hasMountAt(mounts []exec.Mount, target string) bool {
	return slices.ContainsFunc(mounts, func(m exec.Mount) bool { return m.Target == target })
}

// withNodeMounts adds the node's mounts to a container's own mounts, which take precedence.
func (s Site) withNodeMounts(own []exec.Mount) []exec.Mount {
	for _, m := range s.Mounts {
		if !hasMountAt(own, m.Target) {
			own = append(own, m)
		}
	}
	return own
}

func (s Site) setNodeEnv(set func(name, value string)) {
	for _, entry := range s.Env {
		name, value, _ := strings.Cut(entry, "=")
		set(name, value)
	}
}
