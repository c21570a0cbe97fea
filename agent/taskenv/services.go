package taskenv

import (
	"strings"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/taskconventions"
)

// This file gives a task access to the services that its job owns.

func setServiceEnv(a *pb.Assignment, set func(name, value string)) {
	access := a.GetServices()
	if access == nil {
		return
	}
	set(taskconventions.EnvServiceKey, access.Key)
	for _, service := range access.Services {
		url, addrs := taskconventions.ServiceEnvNames(service.Name)
		if set(url, access.GatewayUrl+"/services/"+service.JobId); len(service.Replicas) > 0 {
			set(addrs, strings.Join(service.Replicas, ","))
		}
	}
}

// configureForwards makes the task's shim listen on the stable addresses of the job's services.
func (s Site) configureForwards(a *pb.Assignment, spec *exec.Spec) {
	for _, f := range a.GetServices().GetForwards() {
		spec.ForwardedPorts = append(spec.ForwardedPorts, int(f.Port))
	}
	if len(spec.ForwardedPorts) > 0 && s.Node != nil && rankaddr.Host(s.Node()) == s.Host {
		spec.ForwardHost = s.Host
	}
}

// UpdateForwards records where the task's forwarded ports lead. It does nothing for a task without
// such ports.
func (s Site) UpdateForwards(a *pb.Assignment) error {
	forwards := a.GetServices().GetForwards()
	if len(forwards) == 0 {
		return nil
	}
	targets, gatewayCAs := map[int][]string{}, map[int]string{}
	guards := exec.ForwardGuards{ByPort: map[int]exec.GuardedTarget{}, ClientHosts: a.Services.ClientHosts}
	for _, f := range forwards {
		if f.Guard != nil && len(f.Targets) > 0 {
			guards.ByPort[int(f.Port)] = exec.GuardedTarget{Addr: f.Targets[0], GuardAddr: f.Guard.Addr, Key: f.Guard.Key}
			continue
		}
		targets[int(f.Port)], gatewayCAs[int(f.Port)] = f.Targets, f.GatewayCa
	}
	return exec.SetForwardTargets(s.TaskDir(a.GetTask().GetId()), targets, gatewayCAs, guards)
}
