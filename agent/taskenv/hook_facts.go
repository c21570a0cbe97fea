package taskenv

import (
	"os/user"

	pb "llmos/proto/llmos/v1"
)

// This file describes a task to the site's prolog and epilog.

// HostAccount returns the host's Unix account that runs the task. A container's user may have none.
func (s Site) HostAccount(a *pb.Assignment) (*user.User, error) {
	return lookupUser(s.effectiveUserName(a))
}

// DeviceSelectionEnv returns the NAME=VALUE entries that select the granted devices.
func (s Site) DeviceSelectionEnv(grants []*pb.DeviceGrant) (env []string) {
	for _, v := range s.visibleDeviceEnv(grants).variables {
		env = append(env, v.name+"="+v.value)
	}
	return env
}
