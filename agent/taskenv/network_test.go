package taskenv

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestVLLMHostIPIsNodeAddressInJobWithSeveralTasks(t *testing.T) {
	for _, c := range []struct {
		name, addr, agentValue, want string
		tasks                        int
	}{
		{"several tasks", "127.0.0.1:7301", "", "127.0.0.1", 2},
		{"one task", "127.0.0.1:7301", "", "", 1},
		{"no interface has the address", "192.0.2.1:7301", "", "", 2},
		{"the agent sets the variable", "127.0.0.1:7301", "192.0.2.7", "192.0.2.7", 2},
	} {
		t.Setenv(vllmHostEnvVar, c.agentValue)
		env := map[string]string{}
		s := Site{Node: func() *pb.Node { return &pb.Node{Addr: c.addr} }}
		s.setNetworkInterfaceEnv(jobShape{c.tasks, 1}.lastTaskAssignment(pb.Framework_FRAMEWORK_UNSPECIFIED), func(name, value string) { env[name] = value })
		if got := env[vllmHostEnvVar]; got != c.want {
			t.Errorf("%s: %s = %q, want %q", c.name, vllmHostEnvVar, got, c.want)
		}
	}
}
