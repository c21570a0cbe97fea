package main

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/test/bench/simagent"
)

const (
	clusterID = "c-000000000001"
	serverID  = "s-000000000001"

	commitLatency     = time.Millisecond
	heartbeatInterval = time.Second
	// quietPeriod is the time without messages after which an event has ended.
	quietPeriod = time.Second
	// settleTimeout is the simulated time after which an event that has not ended is an error.
	settleTimeout = 30 * time.Minute
	never         = time.Duration(math.MaxInt64)
)

// cluster is one server with simulated agents. It replaces Raft and the network, and drives the
// controller as package server does.
type cluster struct {
	clock
	meter   meter
	machine *fsm.FSM
	leader  *controller.Controller

	events        []controller.Event // for the next controller step
	wakeAt        time.Duration      // time at which the controller needs a step without an event
	nextHeartbeat time.Duration
	termStart     time.Duration
	lastActivity  time.Duration // time of the latest log entry or message
	exemptsPasses bool          // no limit applies to a step that runs a scheduling pass

	agents      []*agent
	agentByID   map[string]*agent
	lastSession uint64
	// spread is the period within which agents respond. Each agent has its own delay.
	spread time.Duration
}

// newCluster returns a cluster whose agents are connected.
func newCluster(nodes, rackSize int) (*cluster, error) {
	c := &cluster{machine: fsm.New(), agentByID: map[string]*agent{}}
	c.start = time.Now()
	for i := range nodes {
		a := newAgent(i, rackSize)
		c.agents = append(c.agents, a)
		c.agentByID[a.Node.Id] = a
	}
	meta := &pb.ClusterMeta{ClusterId: clusterID, Name: "busy", StateVersion: fsm.StateVersion, CreatedMs: c.Now().UnixMilli()}
	if err := c.commit(&pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: meta}}}); err != nil {
		return nil, err
	}
	return c, c.changeLeader()
}

// changeLeader starts a term with a new controller, and waits until all agents have reconnected.
func (c *cluster) changeLeader() error {
	c.termStart = c.now
	config := controller.Config{
		LeaderID:   serverID,
		ProofKey:   simagent.Digest("proofs"),
		AttemptKey: func(jobID string, epoch uint64) []byte { return simagent.Digest(jobID, epoch) },
	}
	c.events = nil
	var effects []controller.Effect
	c.meter.longestPlan = c.meter.measure(func() {
		c.leader = controller.New(config, c.machine.State(), c.now)
		effects = c.leader.Ready()
	})
	c.leader.TakePassStats()
	for _, a := range c.agents {
		c.connect(a)
	}
	if err := c.execute(effects); err != nil {
		return err
	}
	return c.settle("all agents to connect", func() bool {
		for _, a := range c.agents {
			if !a.isSynced {
				return false
			}
		}
		return true
	})
}

// apply encodes, decodes and applies one log entry.
func (c *cluster) apply(commands []*pb.Command) (results []*pb.Result, err error) {
	var data []byte
	c.meter.measure(func() {
		data, err = proto.Marshal(&pb.Entry{TimeMs: c.Now().UnixMilli(), Proposer: serverID, Commands: commands})
	})
	if err != nil {
		return nil, err
	}
	cost := c.meter.measure(func() {
		entry := &pb.Entry{}
		if err = proto.Unmarshal(data, entry); err == nil {
			results = c.machine.Apply(c.machine.State().Index()+1, entry)
		}
	})
	if err != nil {
		return nil, err
	}
	c.meter.entries++
	c.meter.longestApply = max(c.meter.longestApply, cost)
	c.lastActivity = c.now
	c.wakeAt = c.now
	return results, c.machine.Diverged()
}

// commit applies commands that must all succeed.
func (c *cluster) commit(commands ...*pb.Command) error {
	results, err := c.apply(commands)
	if err != nil {
		return err
	}
	for _, r := range results {
		if r.Fault != nil {
			return fault.Of(r.Fault)
		}
	}
	return nil
}

// step passes the latest state and the queued events to the controller, and executes the effects.
func (c *cluster) step() error {
	var effects []controller.Effect
	cost := c.meter.measure(func() {
		c.leader.Step(controller.StateChanged{State: c.machine.State()}, c.now)
		for _, event := range c.events {
			c.leader.Step(event, c.now)
		}
		effects = c.leader.Ready()
	})
	c.events = nil
	if _, ranPass := c.leader.TakePassStats(); ranPass && c.exemptsPasses {
		c.meter.longestPlan = max(c.meter.longestPlan, cost)
	} else {
		c.meter.longestStep = max(c.meter.longestStep, cost)
	}
	return c.execute(effects)
}

// execute carries out the controller's effects, and schedules its next step.
func (c *cluster) execute(effects []controller.Effect) error {
	c.meter.measure(func() {
		c.wakeAt = never
		if at, ok := c.leader.NextTick(); ok {
			c.wakeAt = at
		}
	})
	for _, effect := range effects {
		switch e := effect.(type) {
		case controller.ProposeCommands:
			c.after(commitLatency, func() error {
				results, err := c.apply(e.Commands)
				c.events = append(c.events, controller.ProposalDone{ID: e.ID, Results: results})
				return err
			})
		case controller.SendMessage:
			if err := c.sendToAgent(c.agentByID[e.NodeID], e.Message); err != nil {
				return err
			}
		case controller.CloseSession:
			return fmt.Errorf("the leader closed the session of %s: %w", e.NodeID, fault.Of(e.Fault))
		default:
			return fmt.Errorf("the benchmark cannot execute the effect %T", e)
		}
	}
	return nil
}

// runFor lets simulated time pass.
func (c *cluster) runFor(d time.Duration) error {
	for end := c.now + d; ; {
		next := min(c.wakeAt, c.nextHeartbeat)
		if len(c.actions) > 0 {
			next = min(next, c.actions[0].at)
		}
		if next > end {
			c.now = end
			return nil
		}
		c.now = max(c.now, next)
		if c.now >= c.nextHeartbeat {
			c.sendHeartbeats()
		}
		if err := c.runDueActions(); err != nil {
			return err
		}
		if len(c.events) == 0 && c.now < c.wakeAt {
			continue
		}
		if err := c.step(); err != nil {
			return err
		}
	}
}

// settle runs the cluster until the cluster is quiet and isDone returns true.
func (c *cluster) settle(what string, isDone func() bool) error {
	for deadline := c.now + settleTimeout; c.now < deadline; {
		if err := c.runFor(quietPeriod / 4); err != nil {
			return err
		}
		isQuiet := len(c.actions) == 0 && c.now-c.lastActivity >= quietPeriod
		if isQuiet && isDone() {
			return nil
		}
	}
	return fmt.Errorf("waited %s of simulated time for %s; the agents have %+v", settleTimeout, what, c.counts())
}
