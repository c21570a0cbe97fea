package taskenv

import (
	"cmp"
	"crypto/sha256"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"llmos/agent/tasknet"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// This file gives every task the network settings of its node. See "Network interface" in DESIGN.md.

// taskNetwork holds the inputs of a task's network settings.
type taskNetwork struct {
	host     tasknet.Host
	job      tasknet.Settings // the job's env, and the file that its NCCL_CONF_FILE names
	userConf string           // the text of the user's ~/.nccl.conf, or of the node's NCCL_CONF_FILE
	user     tasknet.Settings // the parsed userConf
}

func (s Site) readTaskNetwork(a *pb.Assignment) taskNetwork {
	n := taskNetwork{job: a.GetRole().GetEnv()}
	if s.Network != nil {
		n.host = s.Network()
	}
	if !usesGPUs(a) || RunsInContainer(a) { // only the image has a container's files
		return n
	}
	path, isJobFile := n.job[taskconventions.EnvNCCLConfFile]
	if !isJobFile {
		path = n.host.Flags[taskconventions.EnvNCCLConfFile]
	}
	text := s.readUserConf(a, path)
	if path == "" || !isJobFile {
		n.userConf, n.user = text, tasknet.ParseConf(text)
		return n
	}
	n.job = tasknet.ParseConf(text)
	maps.Copy(n.job, a.GetRole().GetEnv())
	return n
}

func usesGPUs(a *pb.Assignment) bool { return len(a.GetAllocation().GetDevices()) > 0 }

// configured returns the value that the job, the node or a configuration file gives to a variable, or "".
func (n taskNetwork) configured(name string) string {
	return cmp.Or(n.job[name], n.host.Flags[name], n.user[name], n.host.Conf[name])
}

// choose returns the interfaces of the task.
func (n taskNetwork) choose(a *pb.Assignment) tasknet.Choice {
	c := n.host.Choose(n.job, n.user)
	if hasNetworkPolicy(a) {
		c = n.host.ChooseWithin(a.GetReachable(), n.job, n.user)
	}
	var names []string
	for _, peer := range a.GetPeers() {
		if peer.Interface != "" && !slices.Contains(names, peer.Interface) {
			names = append(names, peer.Interface)
		}
	}
	if len(names) < 2 {
		return c
	}
	return n.host.WithNamesOfPeers(c, names)
}

// hostConf returns the settings of the host's configuration file that apply to the task. A container gets
// only those for the RDMA adapters, because the others can name libraries that its image lacks.
func (n taskNetwork) hostConf(a *pb.Assignment) tasknet.Settings {
	if !RunsInContainer(a) {
		return n.host.Conf
	}
	settings := maps.Clone(n.host.Conf)
	maps.DeleteFunc(settings, func(name, _ string) bool { return !strings.HasPrefix(name, "NCCL_IB_") })
	return settings
}

// ReportNetwork returns TaskReport.network. It returns nil if the task has its node's defaults, or no GPU.
func (s Site) ReportNetwork(a *pb.Assignment) *pb.TaskNetwork {
	if !usesGPUs(a) {
		return nil
	}
	n := s.readTaskNetwork(a)
	own := n.choose(a).Report(n.job, n.host.Flags, n.user, n.hostConf(a))
	if proto.Equal(own, n.host.Choose(nil, nil).Report(n.host.Flags, n.host.Conf)) {
		return nil
	}
	return own
}

// setNetworkEnv selects the interface for Gloo and NCCL, and the address for vLLM. By default, Gloo uses
// the hostname's address, which is 127.0.1.1 on Debian (pytorch/gloo#223), NCCL uses every interface that
// it finds, and vLLM uses the address of the default route.
func (s Site) setNetworkEnv(a *pb.Assignment, n taskNetwork, set func(name, value string)) {
	c := n.choose(a)
	vllm := n.host.Flags[taskconventions.EnvVLLMHost]
	if vllm == "" && c.IP.IsValid() {
		vllm = c.IP.String()
	}
	variables := []envVar{
		{taskconventions.EnvGlooInterface, cmp.Or(n.host.Flags[taskconventions.EnvGlooInterface], c.GlooInterface)},
		{taskconventions.EnvNCCLInterface, c.NCCLInterface},
		{taskconventions.EnvNCCLFamily, c.NCCLFamily},
		{taskconventions.EnvVLLMHost, vllm},
	}
	if usesGPUs(a) {
		status := n.configured(taskconventions.EnvNCCLStatusAddr)
		if status == "" {
			status = statusAddr(s.attemptDirName(a))
		}
		variables = append(variables, envVar{taskconventions.EnvNCCLStatusAddr, status})
	}
	if usesGPUs(a) && RunsInContainer(a) {
		settings := n.hostConf(a)
		for _, name := range slices.Sorted(maps.Keys(settings)) {
			variables = append(variables, envVar{name, settings[name]})
		}
	}
	for _, v := range variables {
		if v.value != "" {
			set(v.name, v.value)
		}
	}
}

// statusAddr returns the address of NCCL's status service (RAS) for an attempt. Each attempt gets its own
// loopback address, so the value needs no free port, and is right on every node.
func statusAddr(attempt string) string {
	sum := sha256.Sum256([]byte(attempt))
	// The address avoids 127.0.0.0/16, which has the host's own services, and the broadcast address.
	ip := netip.AddrFrom4([4]byte{127, 1 + sum[0]%254, sum[1], sum[2]})
	return netip.AddrPortFrom(ip, taskconventions.NCCLPort).String()
}
