// Package subjobs derives the jobs that are defined inside another job's spec, which are the services
// that the job owns and the job that evaluates its checkpoints. The CLI, the API and the state machine all use it, so every check of a submitted
// spec also sees these jobs. The package is pure.
package subjobs

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

// All iterates over the specs inside spec as the user wrote them, each with the path of its field.
func All(spec *pb.JobSpec) iter.Seq2[string, *pb.JobSpec] {
	return func(yield func(string, *pb.JobSpec) bool) {
		for i, service := range spec.GetServices() {
			if !yield(fmt.Sprintf("services[%d]", i), service) {
				return
			}
		}
		if each := spec.GetEachCheckpoint(); each != nil {
			yield(EachCheckpointField, each)
		}
	}
}

// EachCheckpointField is the path of JobSpec.each_checkpoint in a job file.
const EachCheckpointField = "checkpoint.each"

// Roles returns the roles of spec and of the specs inside it.
func Roles(spec *pb.JobSpec) []*pb.RoleSpec {
	roles := spec.GetRoles()
	for _, inner := range All(spec) {
		roles = append(roles[:len(roles):len(roles)], inner.GetRoles()...)
	}
	return roles
}

// Derive returns the spec under which inner, one of the specs inside owner, runs. The result shares
// its roles with inner. docs/jobs/post-training.md lists what an inner job inherits.
func Derive(owner, inner *pb.JobSpec) *pb.JobSpec {
	name := owner.Name + owner.GenerateName + "-" + inner.Name + inner.GenerateName
	if inner == owner.EachCheckpoint {
		spec := proto.CloneOf(inner)
		spec.Name, spec.GenerateName, spec.Queue, spec.Roles = "", name, owner.Queue, inner.Roles
		if len(owner.Labels) > 0 {
			spec.Labels = maps.Clone(owner.Labels)
			maps.Copy(spec.Labels, inner.Labels)
		}
		return spec
	}
	spec := &pb.JobSpec{GenerateName: name, Kind: inner.Kind, Roles: inner.Roles, Framework: inner.Framework,
		Retries: inner.Retries, LostAfterMs: inner.LostAfterMs, Service: inner.Service,
		Queue: owner.Queue, Priority: owner.Priority, NoPreempt: owner.NoPreempt, Reservation: owner.Reservation, Shared: owner.Shared, Labels: maps.Clone(owner.Labels)}
	if spec.LostAfterMs == 0 {
		spec.LostAfterMs = owner.LostAfterMs
	}
	if where := allOf(owner.Placement.GetWhere(), inner.Placement.GetWhere()); where != nil {
		spec.Placement = &pb.PlacementSpec{Where: where}
	}
	return spec
}

// SetPriority changes the priority of a job, and that of its evaluation if the two were equal.
func SetPriority(spec *pb.JobSpec, priority int32) {
	if spec.EachCheckpoint != nil && spec.EachCheckpoint.Priority == spec.Priority {
		spec.EachCheckpoint.Priority = priority
	}
	spec.Priority = priority
}

// allOf returns the condition that both a and b hold. Either can be nil.
func allOf(a, b *pb.Expr) *pb.Expr {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	}
	return &pb.Expr{Expr: &pb.Expr_All{All: &pb.ExprList{Of: []*pb.Expr{a, b}}}}
}

// GatewayPort is the name of the port on which each task of a job forwards to the gateways.
const GatewayPort = "llmos-gateway"

// ReplicaPort returns the name of the port on which a job's first task forwards to one replica slot
// of the job's service with the given index.
func ReplicaPort(service, slot int) string {
	return "llmos-service" + strconv.Itoa(service) + "-" + strconv.Itoa(slot)
}

// IsServicePort reports whether name is GatewayPort or a result of ReplicaPort.
func IsServicePort(name string) bool {
	return name == GatewayPort || strings.HasPrefix(name, "llmos-service")
}

// GuardPort is the name of the port on which the shim of a replica's first task accepts the replica's clients.
const GuardPort = "llmos-guard"

// HasGuard reports whether the spec of a replica has GuardPort.
func HasGuard(replica *pb.JobSpec) bool {
	return len(replica.GetRoles()) > 0 && slices.Contains(replica.Roles[0].Ports, GuardPort)
}

// WithGuard returns the spec of a service's replicas, which has GuardPort. It does not modify service.
func WithGuard(service *pb.JobSpec) *pb.JobSpec {
	if HasGuard(service) {
		return service
	}
	replica := proto.CloneOf(service)
	replica.Roles[0].Ports = append(replica.Roles[0].Ports, GuardPort)
	return replica
}

// WrapFault turns an error about inner, which is in the given field of its owner, into an error about
// the owner. It modifies and returns f.
func WrapFault(field string, inner *pb.JobSpec, f *pb.Fault) *pb.Fault {
	kind := "service"
	if field == EachCheckpointField {
		kind = "evaluation"
	}
	f.Message = fmt.Sprintf("%s %.80q: %s", kind, inner.GetName()+inner.GetGenerateName(), f.Message)
	f.Field = strings.TrimSuffix(field+"."+f.Field, ".")
	return f
}

// WrapRoleFault turns an error about the role with the given index in Roles(spec) into an error about
// spec. It modifies and returns f.
func WrapRoleFault(spec *pb.JobSpec, index int, f *pb.Fault) *pb.Fault {
	rest := index - len(spec.Roles)
	for field, inner := range All(spec) {
		if rest >= 0 && rest < len(inner.GetRoles()) {
			return WrapFault(field, inner, WrapRoleFault(inner, rest, f))
		}
		rest -= len(inner.GetRoles())
	}
	f.Field = fmt.Sprintf("roles[%d].%s", index, f.Field)
	return f
}
