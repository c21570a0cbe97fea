package jobspec

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/subjobs"
	"llmos/proto/taskconventions"
)

// This file handles the field services, which lists the services that a job owns. Each entry is a
// service file without the settings that the service inherits from the job.

// ownedServiceFields lists the top-level fields, other than role fields, that an entry can have.
var ownedServiceFields = []string{"name", "service", "roles", "framework", "retries", "lost_after"}

func (d *decoder) decodeOwnedServices(n *yamlNode, field string, s *pb.JobSpec) {
	if n.kind != kindList {
		d.addTypeError(n, field, "a list of services").Hint("start each service with `- name:`")
		return
	}
	if len(n.items) > limits.OwnedServices {
		d.addErrorf(field, n.line, "the job has %d services; the limit is %d", len(n.items), limits.OwnedServices)
		return
	}
	for i, item := range n.items {
		if d.hasTooManyErrors() {
			return
		}
		at := fmt.Sprintf("%s[%d]", field, i)
		if d.lines[at] = item.line; item.kind != kindMapping {
			d.addTypeError(item, at, "a mapping of service fields")
			s.Services = append(s.Services, &pb.JobSpec{})
			continue
		}
		inner := &decoder{path: d.path, lines: map[string]int{}, sourceLines: d.sourceLines, isOwnedService: true}
		service := inner.decodeJob(item)
		service.Kind, service.Priority, service.GenerateName = pb.JobKind_JOB_KIND_SERVICE, 0, ""
		s.Services = append(s.Services, service)
		d.mergeInner(at, inner)
	}
}

// mergeInner adds the results of the decoder of the spec in the field at.
func (d *decoder) mergeInner(at string, inner *decoder) {
	for _, e := range inner.errs {
		d.errs = append(d.errs, e.At(strings.TrimSuffix(at+"."+e.Fault.Field, "."), int(e.Fault.Line)))
	}
	for _, field := range inner.invalidFields {
		d.invalidFields = append(d.invalidFields, at+"."+field)
	}
	for field, line := range inner.lines { // unordered: the keys are distinct
		d.lines[at+"."+field] = line
	}
	for role, project := range inner.projects { // unordered: the keys are distinct
		*d.project(role) = *project
	}
	if d.imports = append(d.imports, inner.imports...); inner.singleRole {
		d.innerSingleRoles = append(d.innerSingleRoles, at)
	}
}

// restrictToOwnedService makes the rules for inherited and batch-only fields report an error.
func (d *decoder) restrictToOwnedService(rules []fieldRule) {
	for i, rule := range rules {
		if !slices.Contains(ownedServiceFields, rule.name) {
			rules[i].read = func(n *yamlNode, field string) {
				d.addErrorf(field, n.line, "a service that belongs to a job cannot set %s", field).
					Hint("set the field for the whole job; to select hardware for the service, use resources.gpu_model")
			}
		}
	}
}

// fileField converts the path of a field in a spec to its path in the file, which may omit roles.
func (d *decoder) fileField(field string) string {
	for _, at := range d.innerSingleRoles {
		if rest, ok := strings.CutPrefix(field, at+".roles[0]."); ok {
			return at + "." + rest
		}
	}
	if d.singleRole {
		return strings.TrimPrefix(field, "roles[0].")
	}
	return field
}

func (vl *validator) checkOwnedServices(s *pb.JobSpec) {
	if len(s.Services) == 0 {
		return
	}
	isElastic := slices.ContainsFunc(s.Roles, func(r *pb.RoleSpec) bool { return r.GetCountMin() > 0 })
	switch {
	case len(s.Services) > limits.OwnedServices:
		vl.addErrorf("services", "the job has %d services; the limit is %d", len(s.Services), limits.OwnedServices)
		return
	case s.Kind == pb.JobKind_JOB_KIND_SERVICE || vl.isOwnedService:
		vl.addErrorf("services", "only a batch job can have services").Hint("remove the field service, and list every service under services")
		return
	case s.Array != nil || s.Cron != nil:
		vl.addErrorf("services", "a job array, sweep or cron job cannot have services").Hint("submit one job for each run")
	case isElastic || s.OnFailure == pb.OnFailure_ON_FAILURE_REPLACE:
		vl.addErrorf("services", "a job with services must have a fixed number of tasks, and must restart all of them after a failure").Hint("use a single count, and omit on_failure")
	}
	for i, r := range s.Roles {
		if len(r.GetPorts()) >= limits.Ports && !slices.Contains(r.Ports, subjobs.GatewayPort) {
			field := fmt.Sprintf("roles[%d].ports", i)
			_ = vl.addErrorf(field, "a job with services needs one more port than the role's %d ports", limits.Ports)
		}
	}
	var names []string
	tasks := countTasks(s)
	for i, service := range s.Services {
		if vl.hasTooManyErrors() {
			return
		}
		at := fmt.Sprintf("services[%d]", i)
		if service.GetKind() != pb.JobKind_JOB_KIND_SERVICE || service.Name == "" {
			vl.addErrorf(at+".name", "the entry must be a service with a name").Hint("give each service a unique name, such as rollout")
			continue
		}
		if url, _ := taskconventions.ServiceEnvNames(service.Name); slices.Contains(names, url) {
			vl.addErrorf(at+".name", "another service is already named %s", quoteInput(service.Name)).Hint("give each service a unique name")
		} else {
			names = append(names, url)
		}
		allowed := &pb.JobSpec{Name: service.Name, Kind: service.Kind, Service: service.Service, Roles: service.Roles, Framework: service.Framework, Retries: service.Retries, LostAfterMs: service.LostAfterMs}
		if where := service.Placement.GetWhere(); where != nil { // the CLI adds the platform of an environment
			allowed.Placement = &pb.PlacementSpec{Where: where}
		}
		if !proto.Equal(allowed, service) {
			vl.addErrorf(at, "a service that belongs to a job can set only %s and the role fields", strings.Join(ownedServiceFields, ", "))
		}
		inner := &validator{isOwnedService: true}
		inner.checkJob(allowed)
		vl.addInnerErrors(at, inner)
		tasks += countTasks(service) * int64(service.Service.GetReplicasMin())
	}
	if tasks > limits.Tasks {
		vl.addErrorf("services", "the job and the minimum replicas of its services have %d tasks; the limit is %d", tasks, limits.Tasks)
	}
	vl.checkServiceReferences(s, names)
}

func countTasks(s *pb.JobSpec) (tasks int64) {
	for _, r := range s.Roles {
		tasks += int64(r.GetCount())
	}
	return tasks
}

// checkServiceReferences rejects a ${NAME} reference to a service that the job lacks. urls holds the
// variable names of the services' URLs.
func (vl *validator) checkServiceReferences(s *pb.JobSpec, urls []string) {
	for i, r := range s.Roles {
		texts := slices.Clone(r.GetCommand())
		for _, name := range sortedKeys(r.GetEnv()) {
			texts = append(texts, r.Env[name])
		}
		for _, name := range taskconventions.EnvReferences(strings.Join(texts, " ")) {
			if url, ok := taskconventions.ServiceURLEnvFor(name); ok && !slices.Contains(urls, url) {
				vl.addErrorf(fmt.Sprintf("roles[%d].command", i), "${%s} does not match any service of the job", name).Hint("the services' URLs are ${%s}", strings.Join(urls, "}, ${"))
			}
		}
	}
}

// AddServicePorts adds the gateway port to each role, and the ports for the replica addresses to the first role. A
// service gets no replica addresses if that role cannot have that many ports. The spec must be valid,
// and its roles must have their final order.
func AddServicePorts(spec *pb.JobSpec) {
	if len(spec.Services) == 0 {
		return
	}
	for _, role := range spec.Roles {
		removeServicePorts(role)
		role.Ports = append(role.Ports, subjobs.GatewayPort)
	}
	role := spec.Roles[0]
	for i, service := range spec.Services {
		if slots := int(service.Service.ReplicasMin); len(role.Ports)+slots <= limits.Ports {
			for slot := range slots {
				role.Ports = append(role.Ports, subjobs.ReplicaPort(i, slot))
			}
		}
	}
}

func removeServicePorts(role *pb.RoleSpec) {
	role.Ports = slices.DeleteFunc(role.Ports, subjobs.IsServicePort)
}
