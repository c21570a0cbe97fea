package taskenv

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"llmos/agent/ray"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

const rayTokenFile = "ray.token"

func usesRay(a *pb.Assignment) bool { return a.GetFramework() == pb.Framework_FRAMEWORK_RAY }

// setRayEnv describes the task's Ray node to ray.TaskCommand. It also sets Ray's own variables, so
// that a ray command under `llmos exec` finds the cluster.
func (s Site) setRayEnv(a *pb.Assignment, g rankGroup, set func(name, value string)) {
	peers := a.GetPeers()
	if g.rank >= len(peers) {
		return // the assignment of a task that is being stopped can lack peers
	}
	node := s.rayResources(a, g.localSize)
	node.Head = peerAddr(&pb.Peer{Host: rendezvousHost(peers[0].GetHost()), Port: peers[0].GetPort()})
	node.Host = rendezvousHost(peers[g.rank].GetHost())
	node.Ports = NamedPorts(a)
	node.StopSignal = a.GetRole().GetStopSignal()
	config, _ := json.Marshal(node) // cannot fail with only strings and numbers
	set(ray.NodeEnvVar, string(config))
	set("RAY_ADDRESS", node.Head)
	if g.rank == 0 {
		// This variable overrides the --address of `ray job submit`, which scripts set to port 8265.
		set("RAY_API_SERVER_ADDRESS", fmt.Sprint("http://127.0.0.1:", node.Ports[taskconventions.RayDashboardPort]))
	}
	set("RAY_AUTH_MODE", "token")
	set("RAY_AUTH_TOKEN_PATH", s.rayTokenPath(a))
	set("RAY_USAGE_STATS_ENABLED", "0")
}

// rayResources returns a node with the task's resources. Ray counts only whole CPUs and GPUs. A task
// that reserves no CPU or no memory can use all of its node's, so the attempt's localTasks tasks on
// the node divide that resource equally.
func (s Site) rayResources(a *pb.Assignment, localTasks int) ray.Node {
	var host *pb.Node
	if s.Node != nil {
		host = s.Node()
	}
	orShare := func(allocated, total int64) int64 {
		if allocated > 0 {
			return allocated
		}
		return total / int64(max(1, localTasks))
	}
	allocation := a.GetAllocation()
	node := ray.Node{
		CPUs:        max(1, int(orShare(allocation.GetCpuMilli(), host.GetCpuMilli())/milliPerCPU)),
		MemoryBytes: orShare(allocation.GetMemoryBytes(), host.GetMemoryBytes()),
	}
	for _, id := range DeviceIDs(a) {
		// Ray detects TPUs itself, as a separate resource.
		if s.Device == nil || s.Device(id).GetVendor() != vendorGoogle {
			node.GPUs++
		}
	}
	return node
}

func (s Site) rayTokenPath(a *pb.Assignment) string {
	return filepath.Join(s.TaskDir(a.GetTask().GetId()), rayTokenFile)
}

// writeRayToken writes the attempt's Ray token to a read-only file and returns the file's path.
func (s Site) writeRayToken(a *pb.Assignment) (string, error) {
	path := s.rayTokenPath(a)
	err := os.RemoveAll(path)
	if err == nil {
		err = os.WriteFile(path, []byte(ray.Token(a.GetAttemptKey())), 0o400)
	}
	if err != nil {
		return "", fmt.Errorf("write the attempt's Ray token: %w", err)
	}
	return path, nil
}

// unwrapRayCommand splits a task's command into the words that buildCommand adds for Ray, if any,
// and the role's command.
func unwrapRayCommand(command []string) (wrapper, own []string) {
	if len(command) > 3 && command[1] == ray.TaskCommand && command[2] == "--" {
		return command[:3:3], command[3:]
	}
	return nil, command
}
