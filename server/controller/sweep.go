package controller

import (
	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// sweepUnsupportedScript replaces the command of a sweep's task on an agent of an earlier release.
const sweepUnsupportedScript = `echo "error: the llmos agent on node $LLMOS_NODE_NAME is too old to pass the parameters of a sweep; upgrade the agent, then use llmos run --again" >&2; exit 1`

// assignParameters adds the parameter values of a sweep's element to a. An agent of an earlier
// release would ignore the values, so that agent gets a command that fails with the cause instead.
func assignParameters(a *pb.Assignment, sweep *pb.ArraySpec, agent *pb.Node) {
	for _, p := range sweep.GetParameters() {
		if a.Parameters == nil {
			a.Parameters = map[string]string{}
		}
		if int(a.ArrayIndex) < len(p.Values) {
			a.Parameters[p.Name] = p.Values[a.ArrayIndex]
		}
	}
	if a.Parameters == nil || a.Role == nil || supportsParameters(agent) {
		return
	}
	a.Role = proto.CloneOf(a.Role)
	a.Role.Command, a.Role.Args = []string{"/bin/sh", "-c", sweepUnsupportedScript}, nil
}

// supportsParameters reports whether the agent that sent this inventory reads Assignment.parameters.
// That field and Node.sandbox, which every agent sets, were added in the same release.
func supportsParameters(inventory *pb.Node) bool { return inventory.GetSandbox() != nil }
