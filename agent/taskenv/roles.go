package taskenv

import (
	"net"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// rankGroup describes the tasks that the rank and framework variables count: the whole attempt,
// unless the job has auxiliary roles. See pb.RankGroup.
type rankGroup struct {
	rank, size           int
	localRank, localSize int
	host                 string
	port                 int // rendezvous port in the ledger; 0 if the agent chooses the port
}

// rankGroupOf returns the task's group. localWorld is the number of the attempt's tasks on this
// node.
func rankGroupOf(a *pb.Assignment, localWorld int) rankGroup {
	if g := a.GetGroup(); g != nil {
		return rankGroup{rank: int(g.Rank), size: int(g.Size), localRank: int(g.LocalRank), localSize: int(g.LocalSize), host: rendezvousHost(g.Host), port: int(g.Port)}
	}
	task, attempt := a.GetTask(), a.GetAttempt()
	return rankGroup{rank: int(task.GetRank()), size: int(attempt.GetWorldSize()), localRank: int(task.GetLocalRank()), localSize: localWorld,
		host: rendezvousHost(attempt.GetRendezvousHost()), port: int(attempt.GetRendezvousPort())}
}

// setRoleEnv sets the variables of a job with several roles: the addresses of each role, and the
// job-wide rank of an auxiliary task.
func setRoleEnv(a *pb.Assignment, set func(name, value string)) {
	if a.GetRole().GetAuxiliary() {
		set("LLMOS_AUXILIARY_RANK", strconv.Itoa(int(a.GetTask().GetRank())))
	}
	for _, r := range a.GetRoleAddresses() {
		if len(r.Hosts) == 0 || len(r.Ports) != len(r.Hosts)*len(r.PortNames) {
			continue
		}
		first, all := taskconventions.PeerHostEnvNames(r.Role)
		if set(first, r.Hosts[0]); !r.Truncated {
			set(all, strings.Join(r.Hosts, ","))
		}
		for p, name := range r.PortNames {
			addrs := make([]string, len(r.Hosts))
			for i, host := range r.Hosts {
				addrs[i] = net.JoinHostPort(host, strconv.Itoa(int(r.Ports[i*len(r.PortNames)+p])))
			}
			first, all := taskconventions.PeerPortEnvNames(r.Role, name)
			if set(first, strconv.Itoa(int(r.Ports[p]))); !r.Truncated {
				set(all, strings.Join(addrs, ","))
			}
		}
	}
}
