package taskenv

import (
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"llmos/agent/exec"
	"llmos/agent/exec/processsetup"
	"llmos/agent/tasknet"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func loopbackNetwork() tasknet.Host {
	own := netip.MustParsePrefix("127.0.0.1/8")
	return tasknet.Host{Addresses: []tasknet.Address{{Interface: "lo", Prefix: own}}, AgentIP: own.Addr()}
}

func TestEveryTaskGetsTheNetworkOfItsNode(t *testing.T) {
	behindNAT := loopbackNetwork()
	behindNAT.AgentIP = netip.Addr{}
	withFlags := loopbackNetwork()
	withFlags.Flags = tasknet.Settings{"NCCL_SOCKET_IFNAME": "ib0", "VLLM_HOST_IP": "192.0.2.7"}
	for _, c := range []struct {
		name  string
		host  tasknet.Host
		tasks int32
		env   map[string]string
		want  [3]string
	}{
		{"one task", loopbackNetwork(), 1, nil, [3]string{"lo", "=lo", "127.0.0.1"}},
		{"several tasks", loopbackNetwork(), 2, nil, [3]string{"lo", "=lo", "127.0.0.1"}},
		{"behind NAT", behindNAT, 2, nil, [3]string{}},
		{"set by the node and the job", withFlags, 2, map[string]string{"GLOO_SOCKET_IFNAME": "eth7"}, [3]string{"eth7", "ib0", "192.0.2.7"}},
	} {
		s := Site{Network: func() tasknet.Host { return c.host }}
		env := s.buildEnv(&pb.Assignment{Attempt: &pb.Attempt{WorldSize: c.tasks}, Role: &pb.RoleSpec{Env: c.env}}, 1)
		got := [3]string{processsetup.Getenv(env, "GLOO_SOCKET_IFNAME"), processsetup.Getenv(env, "NCCL_SOCKET_IFNAME"), processsetup.Getenv(env, "VLLM_HOST_IP")}
		if got != c.want {
			t.Errorf("%s: Gloo, NCCL and vLLM get %q, want %q", c.name, got, c.want)
		}
	}
}

// wideGPUTask returns a task with a GPU, whose job has a second task on another host.
func wideGPUTask(job string, epoch uint64) *pb.Assignment {
	return &pb.Assignment{Task: &pb.Task{Id: job + ".r0", JobId: job, Epoch: epoch}, Role: &pb.RoleSpec{Command: []string{"true"}},
		Attempt: &pb.Attempt{WorldSize: 2, RendezvousHost: "192.0.2.1"}, Allocation: &pb.Allocation{Devices: []*pb.DeviceGrant{{DeviceId: "GPU-0"}}}}
}

func TestEachAttemptHasItsOwnStatusAddress(t *testing.T) {
	seen := map[string]bool{}
	for _, a := range []*pb.Assignment{wideGPUTask("train-1", 1), wideGPUTask("train-1", 2), wideGPUTask("other-1", 1)} {
		value := processsetup.Getenv(Site{}.buildEnv(a, 1), "NCCL_RAS_ADDR")
		if addr, err := netip.ParseAddrPort(value); err != nil || !addr.Addr().IsLoopback() || seen[value] {
			t.Errorf("NCCL_RAS_ADDR of %v is %q, want a loopback address other than %v", a.Task, value, seen)
		}
		seen[value] = true
	}
}

func TestNCCLConfHasTheHostIDAndTheSettingsThatItHides(t *testing.T) {
	hidden := filepath.Join(t.TempDir(), "site.conf")
	const settings = "NCCL_ALGO=Ring\nNCCL_SOCKET_IFNAME=eth9\n"
	if err := os.WriteFile(hidden, []byte(settings), 0o644); err != nil {
		t.Fatal(err)
	}
	host := loopbackNetwork()
	host.Flags = tasknet.Settings{"NCCL_CONF_FILE": hidden}
	s, _ := newSiteWithGPUs(t)
	s.NodeID = "n1"
	s.Network = func() tasknet.Host { return host }
	spec, err := s.Prepare(wideGPUTask("train-1", 1), 1)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(processsetup.Getenv(spec.Env, "NCCL_CONF_FILE"))
	if want := "NCCL_HOSTID=llmos:n1:train-1.e1\n" + settings; string(text) != want {
		t.Errorf("NCCL_CONF_FILE has %q (error: %v), want %q", text, err, want)
	}
	if got := processsetup.Getenv(spec.Env, "NCCL_SOCKET_IFNAME"); got != "eth9" {
		t.Errorf("NCCL_SOCKET_IFNAME = %q, want the file's value", got)
	}

	own := wideGPUTask("own-1", 1)
	own.Role.Env = map[string]string{"NCCL_CONF_FILE": hidden}
	host.Flags = tasknet.Settings{"NCCL_SOCKET_IFNAME": "ib0"}
	env := s.buildEnv(own, 1)
	if file, name := processsetup.Getenv(env, "NCCL_CONF_FILE"), processsetup.Getenv(env, "NCCL_SOCKET_IFNAME"); file != hidden || name != "eth9" {
		t.Errorf("a job with its own file gets the file %q and the interface %q, want both from the job", file, name)
	}
}

func TestNodeVariablesExcludeThoseOfTheJob(t *testing.T) {
	s := Site{NodeName: "gpu-1", Network: loopbackNetwork, Env: []string{"SCRATCH=/scratch/${LLMOS_NODE_NAME}", "REGION=north"}}
	spec := exec.Spec{Env: s.buildEnv(&pb.Assignment{Role: &pb.RoleSpec{Env: map[string]string{"REGION": "north"}}}, 1)}
	ExpandEnvReferences(&spec)
	list := processsetup.Getenv(spec.Env, taskconventions.EnvNodeVariables)
	for variable, want := range map[[2]string]bool{
		{"SCRATCH", "/scratch/gpu-1"}: true, {"VLLM_HOST_IP", "127.0.0.1"}: true, {"VLLM_HOST_IP", "192.0.2.7"}: false, {"REGION", "north"}: false,
	} {
		if got := taskconventions.HasNodeValue(list, variable[0], variable[1]); got != want {
			t.Errorf("HasNodeValue(%q, %q) = %t, want %t", list, variable, got, want)
		}
	}
}

func TestRayTaskGetsTheInterfaceNamesOfItsPeers(t *testing.T) {
	a := wideGPUTask("train-1", 1)
	a.Peers = []*pb.Peer{{Interface: "lo"}, {Interface: "ens5"}}
	env := Site{Network: loopbackNetwork}.buildEnv(a, 1)
	if got := processsetup.Getenv(env, "NCCL_SOCKET_IFNAME"); got != "=ens5,lo" {
		t.Errorf("NCCL_SOCKET_IFNAME = %q, want both names", got)
	}
}

func TestContainerGetsTheAdapterSettingsOfItsHost(t *testing.T) {
	host := loopbackNetwork()
	host.Conf = tasknet.Settings{"NCCL_IB_HCA": "mlx5_1", "NCCL_NET": "AWS Libfabric"}
	s := Site{Network: func() tasknet.Host { return host }}
	a := wideGPUTask("train-1", 1)
	if got := s.ReportNetwork(a); got != nil {
		t.Errorf("without an image, ReportNetwork() = %v, want nil", got)
	}
	a.Role.Image = "trainer"
	env := s.buildEnv(a, 1)
	if adapters, net := processsetup.Getenv(env, "NCCL_IB_HCA"), processsetup.Getenv(env, "NCCL_NET"); adapters != "mlx5_1" || net != "" {
		t.Errorf("NCCL_IB_HCA = %q and NCCL_NET = %q, want only the host's adapters", adapters, net)
	}
	if got := s.ReportNetwork(a).GetRdmaSettings(); len(got) != 1 || got["NCCL_IB_HCA"] != "mlx5_1" {
		t.Errorf("the task reports the RDMA settings %v, want only NCCL_IB_HCA", got)
	}
}
