//go:build !race

package simulation

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"llmos/agent/departure"
	"llmos/agent/reconcile"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// This file models a cloud, and checks that the cloud's hosts equal the pool's hosts at rest.

const poolName = "cloud"

// cloud models a provider with zones. A command is a verb and a zone. As with a real provider, the
// deletion of a host that is not in the given zone succeeds.
type cloud struct {
	c       *cluster
	hosts   map[string]*cloudHost // by name
	hasPool bool                  // the operator of this seed uses a pool
	zone    string                // of the pool's latest delete command
	// All commands for failingZone fail until outageEnd.
	failingZone string
	outageEnd   time.Duration
}

type cloudHost struct {
	zone   string
	token  string // empty once the host has used the token
	bootAt time.Duration
	node   *node // nil until the host has joined
}

func (k *cloud) start() {
	k.hasPool = !k.c.OneIn(3) && k.c.Enabled("pool")
	if k.hasPool {
		k.setPool()
	}
}

// setPool does what `llmos pool set` does, often with another zone. The operator may change only one
// command, and lets the pool create no host while the two commands name different zones.
func (k *cloud) setPool() {
	w := k.c.World
	createZone := Pick(w, "east", "west", "north")
	k.zone = createZone
	if old := k.c.State().Pool(poolName).GetSpec(); old != nil {
		if k.c.Now() < faultsUntil && w.OneIn(2) { // an outage is a common reason for a change
			k.failingZone = old.DeleteCommand[1]
			k.outageEnd = min(k.c.Now()+2*time.Minute, faultsUntil)
		}
		switch {
		case old.CreateCommand[1] != old.DeleteCommand[1]: // the second step
			createZone = Pick(w, old.CreateCommand[1], old.DeleteCommand[1])
			k.zone = createZone
		case w.OneIn(2):
			createZone = old.CreateCommand[1]
		case w.OneIn(3):
			k.zone = old.DeleteCommand[1]
		}
	}
	var minHosts, maxHosts int
	if createZone == k.zone {
		minHosts = Pick(w, 0, 0, 1)
		maxHosts = Pick(w, 1, 2, 2)
	}
	k.c.commitText(`change_pool {set {name: %q, min_hosts: %d, max_hosts: %d, gpus: 2, gpu_model: "H100-80GB", cpu_milli: 8000, memory_bytes: %d,
		create_command: ["create", %q], delete_command: ["delete", %q], idle_timeout_ms: 30000, start_timeout_ms: 60000}}`,
		poolName, minHosts, maxHosts, int64(64<<30), createZone, k.zone)
}

// changePool changes, removes or recreates the pool.
func (k *cloud) changePool() {
	if !k.hasPool {
		return
	}
	if k.c.OneIn(4) {
		k.c.commitText(`change_pool {name: %q, remove: true}`, poolName)
		return
	}
	k.setPool()
}

func (k *cloud) isDown(zone string) bool { return zone == k.failingZone && k.c.Now() < k.outageEnd }

// run executes a command of the pool.
func (k *cloud) run(command []string, name, token string) {
	c := k.c
	verb, zone := command[0], command[1]
	host := k.hosts[name]
	switch {
	case verb == "create" && host != nil:
		c.Failf("host %s was created twice", name)
	case verb == "create":
		bootTime := Pick(c.World, time.Second, 10*time.Second, 20*time.Second)
		if c.Now() < faultsUntil && c.OneIn(8) {
			bootTime = time.Minute // misses the start timeout
		}
		k.hosts[name] = &cloudHost{zone: zone, token: token, bootAt: c.Now() + bootTime}
	case host != nil && host.zone == zone:
		if n := host.node; n != nil && c.State().Node(n.id) != nil {
			c.Failf("host %s was deleted, but its node %s is still registered", name, n.id)
		}
		if zone != k.zone {
			c.Logf("deleted-in-old-zone %s", name)
		}
		k.delete(name)
	}
}

// delete deletes a host without a drain.
func (k *cloud) delete(name string) {
	if host := k.hosts[name]; host != nil && host.node != nil && !host.node.destroyed {
		destroyHost(k.c, host.node)
	}
	delete(k.hosts, name)
}

func (k *cloud) tick() {
	if len(k.hosts) == 0 {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(k.hosts)) {
		switch host := k.hosts[name]; {
		case host.token != "" && k.c.Now() >= host.bootAt && k.c.Leader != nil:
			k.join(name, host)
		case host.node != nil && host.node.departure != nil && time.Now().UnixMilli() >= host.node.departure.DeadlineMs:
			k.c.Logf("reclaimed %s", host.node.id)
			k.c.promises.moves.excuse()
			k.delete(name)
		}
	}
}

func (k *cloud) join(name string, host *cloudHost) {
	c := k.c
	join := &pb.ConsumeToken{Id: host.token, SecretSha256: anyDigest, Role: pb.MemberRole_MEMBER_ROLE_AGENT,
		MemberId: fmt.Sprint("n-", len(c.nodes)), KeySha256: anyDigest}
	host.token = ""
	if c.Commit(&pb.Command{Op: &pb.Command_ConsumeToken{ConsumeToken: join}}).Fault != nil {
		return
	}
	host.node = c.addNode(name)
	if c.Now() < faultsUntil && c.OneIn(4) {
		c.Logf("bad-gpu %s", host.node.id)
		c.promises.moves.excuse()
		host.node.hasBadGPU = true
	}
}

// deleteUnknownHosts does what the manual requires after a restore: the administrator deletes the
// hosts that were created after the backup. A host that joined after the backup cannot reconnect,
// but its pool must delete that host.
func (k *cloud) deleteUnknownHosts() {
	st := k.c.State()
	for _, name := range slices.Sorted(maps.Keys(k.hosts)) {
		switch n := k.hosts[name].node; {
		case st.PoolHost(name) == nil:
			k.delete(name)
		case n != nil && !n.destroyed && st.Enrollment(n.id) == nil:
			destroyHost(k.c, n)
		}
	}
}

// pickNode returns a running node of the cloud, or nil.
func (k *cloud) pickNode() *node {
	nodes := slices.DeleteFunc(slices.Clone(k.c.nodes), func(n *node) bool { return n.poolHost == "" || n.destroyed })
	if len(nodes) == 0 {
		return nil
	}
	return Pick(k.c.World, nodes...)
}

func reclaimHost(c *cluster, _ *node) func() {
	if n := c.cloud.pickNode(); n != nil {
		c.Logf("reclaimed %s", n.id)
		c.cloud.delete(n.poolHost)
	}
	return nil
}

// announceReclaim does what `llmos agent leave` does. The cloud deletes the host at the deadline.
func announceReclaim(c *cluster, _ *node) func() {
	n := c.cloud.pickNode()
	if n == nil || n.agent == nil || n.departure != nil {
		return nil
	}
	notice := departure.Notice{Announced: time.Now(), Deadline: time.Now().Add(Pick(c.World, 5*time.Second, 30*time.Second))}
	n.departure = &pb.Departure{DeadlineMs: notice.Deadline.UnixMilli(), Reason: "spot preemption"}
	n.taskLimits = reconcile.Departure{StopAt: notice.StopAt(), KillAt: notice.KillAt()}
	n.agent.SetDeparture(n.taskLimits)
	n.agent.ReportInventory()
	return nil
}

// findUnfinishedWork returns what the pool must still do, or "".
func (k *cloud) findUnfinishedWork() string {
	st := k.c.State()
	pool := st.Pool(poolName)
	if pool == nil {
		return ""
	}
	hosts := slices.Collect(st.PoolHosts(poolName))
	minHosts, _ := state.PoolLimits(pool)
	if len(hosts) < minHosts || pool.Removing && len(hosts) == 0 {
		return "the pool is below its minimum, or was not removed"
	}
	for _, h := range hosts {
		if h.State != pb.PoolHostState_POOL_HOST_STATE_JOINED || h.Trial != nil {
			return "host " + h.Name + " is starting or being deleted"
		}
		if len(hosts) > minHosts && len(k.c.nodeByID(h.NodeId).tasks) == 0 {
			return "the idle node " + h.NodeId + " was not released"
		}
	}
	return ""
}

func (k *cloud) checkRest() {
	var listed []string
	for h := range k.c.State().PoolHosts(poolName) {
		listed = append(listed, h.Name)
	}
	if running := slices.Sorted(maps.Keys(k.hosts)); !slices.Equal(running, listed) {
		k.c.Failf("the cloud has the hosts %q, but the pool lists %q", running, listed)
	}
}

// countHostsToCome returns the number of nodes that the pool is certain to add on demand.
func (k *cloud) countHostsToCome() int {
	st := k.c.State()
	pool := st.Pool(poolName)
	if pool == nil || pool.Failure != nil || k.c.Now() < faultsUntil+faultEffectTime {
		return 0
	}
	_, hosts := state.PoolLimits(pool)
	for h := range st.PoolHosts(poolName) {
		if h.State != pb.PoolHostState_POOL_HOST_STATE_STARTING {
			hosts--
		}
	}
	return max(hosts, 0)
}
