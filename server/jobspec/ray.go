package jobspec

import (
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// addRayPorts adds the ports of Ray's daemons to the roles t.
func addRayPorts(spec *pb.JobSpec, t trainingRoles) {
	for _, r := range spec.GetRoles() {
		if !t.includes(r) {
			continue
		}
		for _, name := range taskconventions.RayPorts() {
			addPort(r, name)
		}
	}
}

// checkRay validates a job whose roles t form a Ray cluster.
func (vl *validator) checkRay(s *pb.JobSpec, t trainingRoles) {
	if s.OnFailure == pb.OnFailure_ON_FAILURE_REPLACE {
		vl.addErrorf("on_failure", "a Ray job does not support on_failure: replace, because each attempt starts a new Ray cluster").
			Hint("omit on_failure and spares, and set retries")
	}
	for _, r := range s.Roles {
		if t.includes(r) && r.Image != "" && len(r.Command) == 0 {
			vl.addErrorf("framework", "a Ray job requires a command, because llmos cannot use the default command of image %s", quoteInput(r.Image)).
				Hint("set command, such as [python, train.py]")
			return
		}
	}
}
