package taskenv

import (
	"cmp"
	"context"
	"net"
	"os"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
)

// interfaceLookupTimeout limits the DNS lookup of this node's address.
const interfaceLookupTimeout = time.Second

// vllmHostEnvVar names the address that a vLLM process advertises to its other processes.
const vllmHostEnvVar = "VLLM_HOST_IP"

// setNetworkInterfaceEnv selects the interface for Gloo and NCCL, and the address for vLLM: the
// ones at which other ranks reach this node. By default, Gloo uses the hostname's address, which is
// 127.0.1.1 on Debian (pytorch/gloo#223), NCCL uses the first interface that it finds, and vLLM
// uses the address of the default route. Values in the agent's own environment take precedence.
func (s Site) setNetworkInterfaceEnv(a *pb.Assignment, set func(name, value string)) {
	if s.Node == nil || a.GetAttempt().GetWorldSize() < 2 {
		return
	}
	var gloo, nccl, vllm string
	if name, ip := interfaceForHost(rankaddr.Host(s.Node())); name != "" {
		// NCCL matches name prefixes unless the value starts with "=".
		gloo, nccl, vllm = name, "="+name, ip.String()
	}
	for _, v := range []envVar{{"GLOO_SOCKET_IFNAME", gloo}, {"NCCL_SOCKET_IFNAME", nccl}, {vllmHostEnvVar, vllm}} {
		if value := cmp.Or(os.Getenv(v.name), v.value); value != "" {
			set(v.name, value)
		}
	}
}

// interfaceForHost returns the name of the local interface that has host's address, and that
// address. The name is "" if there is no such interface, for example behind NAT.
func interfaceForHost(host string) (string, net.IP) {
	if host == "" {
		return "", nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), interfaceLookupTimeout)
	defer cancel()
	wanted, err := net.DefaultResolver.LookupIPAddr(ctx, host)
	if err != nil {
		return "", nil
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		return "", nil
	}
	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil {
			continue
		}
		for _, a := range addrs {
			own, isNet := a.(*net.IPNet)
			for _, w := range wanted {
				if isNet && own.IP.Equal(w.IP) {
					return i.Name, own.IP
				}
			}
		}
	}
	return "", nil
}
