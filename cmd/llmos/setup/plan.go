package setup

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
)

// This file turns the facts about the hosts into steps.

const (
	highAvailabilityServers = 3
	serverPort, agentPort   = 7300, 7301
)

// Options describes the cluster that the user wants.
type Options struct {
	Binaries       []Binary
	Servers        int    // the number of servers; 0 selects the default
	Network        string // an interface or a CIDR range
	TaskUser       string
	ServerFlags    []string
	AgentFlags     []string
	AllowDowngrade bool
	NewCluster     bool     // create a cluster although KnownClusters is not empty
	KnownClusters  []string // the names of the user's contexts
}

type action int

const (
	bootstrap action = iota // create the cluster
	join                    // install a daemon that joins the cluster
	start                   // start a stopped server without waiting for quorum
	restart                 // restart a daemon with the new binary
)

// Step is one change to one daemon.
type Step struct {
	Host    *Host
	kind    string
	action  action
	address netip.Addr // set if the step installs a unit
}

func (s Step) String() string {
	text := "upgrade and restart the " + s.kind
	switch {
	case s.action == bootstrap:
		text = "create the cluster with a server at " + s.address.String()
	case s.address.IsValid():
		text = fmt.Sprintf("install the %s at %s", s.kind, s.address)
	case !s.Host.daemon(s.kind).running():
		text = "start the " + s.kind
	}
	return s.Host.Name + ": " + text
}

// Plan lists the changes of one run.
type Plan struct {
	Steps    []Step
	Warnings []string
	// Partial is true if the cluster has no leader. The steps then only start servers, and the
	// other steps follow from a second plan.
	Partial bool

	hosts  []*Host
	status *pb.ClusterStatus
	roles  map[*Host]*roles
}

type roles struct{ server, agent bool }

// makePlan returns the steps that bring the hosts to the state in o. status is nil if no server
// reported a leader, and statusErr is then the reason, if any.
func makePlan(listed []*Host, status *pb.ClusterStatus, statusErr error, o Options) (*Plan, error) {
	p := &Plan{status: status, roles: map[*Host]*roles{}}
	p.addHosts(listed)
	clusterID, problems := findCluster(p.hosts)
	for _, h := range p.hosts {
		for _, err := range checkHost(h, o.Binaries) {
			problems = append(problems, Problem{h.Name, err})
		}
	}
	if len(problems) > 0 {
		return nil, problems
	}
	p.Warnings = append(p.Warnings, clockWarnings(p.hosts)...)
	var err error
	switch {
	case clusterID == "" && len(o.KnownClusters) > 0 && !o.NewCluster:
		err = conflictf("none of the hosts belongs to a cluster, but you are already logged in to %s; nothing was changed", strings.Join(o.KnownClusters, ", ")).
			Hint("to add the hosts to a cluster, also list one of its server hosts; to create another cluster, add --new-cluster")
	case clusterID != "" && status == nil:
		err = p.startServers(clusterID, statusErr)
	default:
		if err = p.chooseServers(o.Servers); err == nil {
			p.addSteps(o)
			err = p.checkQuorum()
		}
	}
	if err == nil {
		err = p.assignAddresses(o.Network)
	}
	return p, err
}

// addHosts merges the entries that name the same machine, and assigns the roles that do not depend
// on other hosts. A host that is in the cluster keeps its roles.
func (p *Plan) addHosts(listed []*Host) {
	byMachine := map[string]*Host{}
	for _, entry := range listed {
		h := byMachine[entry.machine]
		if h == nil || entry.Err != nil {
			h = entry
			byMachine[h.machine], p.hosts = h, append(p.hosts, h)
			p.roles[h] = &roles{server: h.server.expected(), agent: h.agent.expected()}
		} else if h.Name != entry.Name {
			p.Warnings = append(p.Warnings, fmt.Sprintf("%s and %s are the same host", h.Name, entry.Name))
		}
		h.Address = cmp.Or(h.Address, entry.Address)
		r := p.roles[h]
		r.server = r.server || entry.ServerOnly
		r.agent = r.agent || !entry.ServerOnly && !h.server.installed()
		h.ServerOnly = h.ServerOnly || entry.ServerOnly
	}
}

func (p *Plan) hostOfServer(id string) *Host {
	for _, h := range p.hosts {
		if h.server.memberID == id && p.roles[h].server {
			return h
		}
	}
	return nil
}

// startServers plans the start of the stopped servers of a cluster that has no leader.
func (p *Plan) startServers(clusterID string, statusErr error) error {
	p.Partial = true
	for _, h := range p.hosts {
		if p.roles[h].server && h.server.memberID != "" && !h.server.running() {
			p.Steps = append(p.Steps, Step{Host: h, kind: server, action: start})
		}
	}
	switch {
	case len(p.Steps) > 0:
		return nil
	case statusErr != nil:
		return statusErr
	}
	return invalidf("the hosts belong to cluster %s, but none of them runs a server; nothing was changed", clusterID).Hint("also list a server host of that cluster")
}

// chooseServers assigns the server role to more hosts, until the cluster has count servers.
func (p *Plan) chooseServers(count int) error {
	have, separate, growing := 0, false, false
	for _, s := range p.status.GetServers() {
		if p.hostOfServer(s.Id) == nil {
			have++
		}
	}
	var fresh, nodes []*Host
	for _, h := range p.hosts {
		r := p.roles[h]
		growing = growing || r.agent && !h.agent.installed()
		switch {
		case r.server:
			have++
			separate = separate || h.ServerOnly || !r.agent
		case h.server.memberID != "": // an administrator has uninstalled this server
		case h.agent.installed():
			nodes = append(nodes, h)
		default:
			fresh = append(fresh, h)
		}
	}
	candidates := slices.Concat(fresh, nodes)
	switch {
	case count > have+len(candidates):
		return invalidf("--servers is %d, but only %s can run a server", count, humanize.Plural(have+len(candidates), "host")).Hint("list more hosts, or lower --servers")
	case count > 0 && count < have:
		p.Warnings = append(p.Warnings, fmt.Sprintf("the cluster keeps %d servers, because setup never removes a server", have))
	case count == 0 && growing && !separate && have+len(candidates) >= highAvailabilityServers:
		count = highAvailabilityServers
	}
	for _, h := range candidates[:max(0, max(count, 1)-have)] {
		p.roles[h].server = true
	}
	return nil
}

// addSteps orders the changes. Servers precede agents, and existing daemons precede new daemons.
func (p *Plan) addSteps(o Options) {
	for _, kind := range []string{server, agent} {
		var restarts, joins []Step
		for _, h := range p.hosts {
			d, r := h.daemon(kind), p.roles[h]
			switch {
			case kind == server && !r.server || kind == agent && !r.agent:
			case !d.installed() || d.unfinished:
				joins = append(joins, Step{Host: h, kind: kind, action: join})
			case d.runningSum != binaryFor(o.Binaries, h.arch).sum || h.binarySum != d.runningSum:
				restarts = append(restarts, Step{Host: h, kind: kind, action: restart})
			}
		}
		if kind == server {
			slices.SortStableFunc(restarts, func(a, b Step) int { return p.restartOrder(a.Host) - p.restartOrder(b.Host) })
		}
		if kind == server && p.status == nil {
			joins[0].action = bootstrap
		}
		p.Steps = slices.Concat(p.Steps, restarts, joins)
	}
	if len(o.AgentFlags) > 0 && slices.ContainsFunc(p.hosts, func(h *Host) bool { return h.agent.installed() }) ||
		len(o.ServerFlags) > 0 && p.status != nil {
		p.Warnings = append(p.Warnings, "settings apply only to new servers and agents; to change an existing daemon, run llmos service install on its host")
	}
}

// restartOrder puts servers that are down first, and the leader last.
func (p *Plan) restartOrder(h *Host) int {
	switch s := findServer(p.status, h.server.memberID); {
	case !h.server.running() || !s.GetReachable():
		return 0
	case s.Leader:
		return 2
	}
	return 1
}

// checkQuorum rejects the restart of a working server while a voter is down that no step repairs.
func (p *Plan) checkQuorum() error {
	repaired, restartsWorking := map[string]bool{}, false
	for _, s := range p.Steps {
		if s.kind == server && s.action == restart {
			repaired[s.Host.server.memberID] = true
			restartsWorking = restartsWorking || p.restartOrder(s.Host) > 0
		}
	}
	for _, s := range p.status.GetServers() {
		if restartsWorking && s.Voter && !s.Reachable && !repaired[s.Id] {
			return conflictf("the server at %s is unreachable, so restarting another server could cost the cluster its quorum; nothing was changed", s.Addr).
				Hint("start that server, or remove it with: llmos server rm %s", s.Id)
		}
	}
	return nil
}

// assignAddresses sets the address of each step that installs a unit, and checks its port.
func (p *Plan) assignAddresses(network string) error {
	var servers []netip.Addr
	for _, s := range p.status.GetServers() {
		if addr, err := netip.ParseAddrPort(s.Addr); err == nil {
			servers = append(servers, addr.Addr())
		}
	}
	var problems Problems
	for i := range p.Steps {
		s := &p.Steps[i]
		d := s.Host.daemon(s.kind)
		if d.portInUse && !d.running() {
			port := map[string]int{server: serverPort, agent: agentPort}[s.kind]
			problems = append(problems, Problem{s.Host.Name, conflictf("the %s needs port %d, but another process listens there", s.kind, port).Hint("to find the process, run on the host: ss -lntup sport = :%d", port)})
		}
		if s.action == restart || s.action == start && d.installed() {
			continue
		}
		address, err := chooseAddress(s.Host, p.hosts, network, servers)
		if s.address = address; err != nil && !slices.ContainsFunc(problems, func(p Problem) bool { return p.Host == s.Host.Name }) {
			problems = append(problems, Problem{s.Host.Name, err})
		}
	}
	if len(problems) > 0 {
		return problems
	}
	return nil
}

func findServer(status *pb.ClusterStatus, id string) *pb.ServerStatus {
	for _, s := range status.GetServers() {
		if s.Id == id {
			return s
		}
	}
	return nil
}
