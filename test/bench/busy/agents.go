package main

import (
	"math"
	"time"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
	"llmos/test/bench/simagent"
)

// agent is a simulated host with its session.
type agent struct {
	*simagent.Host
	slowness  float64 // the agent's delay, as a fraction of cluster.spread
	session   uint64  // 0 while the agent is not connected
	isSynced  bool    // the agent has received the full desired state in this session
	isSending bool    // an action will send the agent's reports
	isStalled bool    // the agent sends no reports
}

func newAgent(number, rackSize int) *agent {
	// Multiples of the golden ratio spread the delays of any range of hosts evenly.
	_, slowness := math.Modf(float64(number) * math.Phi)
	return &agent{Host: simagent.NewHost(number, rackSize), slowness: slowness}
}

func (c *cluster) delayOf(a *agent) time.Duration {
	return time.Duration(a.slowness * float64(c.spread))
}

// connect ends the agent's session, and opens a new session after the agent's delay.
func (c *cluster) connect(a *agent) {
	a.session = 0
	a.isSynced = false
	c.after(c.delayOf(a), func() error {
		c.lastSession++
		a.session = c.lastSession
		hello, err := receive(c, a.Hello(clusterID))
		c.events = append(c.events, controller.SessionOpened{NodeID: a.Node.Id, Session: a.session, Hello: hello})
		return err
	})
}

// receive returns the server's copy of an agent's message. Decoding counts as the server's work.
func receive[M proto.Message](c *cluster, sent M) (M, error) {
	received := sent.ProtoReflect().New().Interface().(M)
	data, err := proto.Marshal(sent)
	if err != nil {
		return received, err
	}
	c.meter.measure(func() { err = proto.Unmarshal(data, received) })
	c.lastActivity = c.now
	return received, err
}

// transmit copies a server's message into received. Encoding counts as the server's work.
func (c *cluster) transmit(sent, received proto.Message) (err error) {
	var data []byte
	c.meter.measure(func() { data, err = proto.Marshal(sent) })
	if err != nil {
		return err
	}
	c.meter.sentBytes += int64(len(data))
	return proto.Unmarshal(data, received)
}

func (c *cluster) sendToAgent(a *agent, sent *pb.ServerMessage) error {
	m := &pb.ServerMessage{}
	if err := c.transmit(sent, m); err != nil {
		return err
	}
	c.lastActivity = c.now
	a.isSynced = a.isSynced || m.GetDesired().GetFull()
	a.Handle(m, c.Now())
	for _, request := range a.TakeListRequests() {
		c.after(commitLatency, func() error {
			c.events = append(c.events, controller.GangListRequested{NodeID: a.Node.Id, Session: a.session, Request: request})
			return nil
		})
	}
	c.sendReports(a)
	return nil
}

// sendReports passes the agent's reports to the controller after the agent's delay.
func (c *cluster) sendReports(a *agent) {
	if a.isSending || a.isStalled || !a.HasReports() {
		return
	}
	a.isSending = true
	c.after(c.delayOf(a), func() error {
		a.isSending = false
		for _, sent := range a.TakeReports() {
			r, err := receive(c, sent)
			if err != nil {
				return err
			}
			c.events = append(c.events, controller.ReportsReceived{
				NodeID: a.Node.Id, Session: a.session, Seq: r.Seq, Reports: r.Reports, Checkpoints: r.Checkpoints,
			})
		}
		return nil
	})
}

// change changes the hosts of agents, and sends the resulting reports.
func (c *cluster) change(agents []*agent, change func(*simagent.Host)) {
	for _, a := range agents {
		change(a.Host)
		c.sendReports(a)
	}
}

// announceDeparture makes the agents report that their hosts shut down after the given time.
func (c *cluster) announceDeparture(agents []*agent, notice time.Duration) {
	for _, a := range agents {
		c.after(c.delayOf(a), func() error {
			a.Node.Departure = &pb.Departure{DeadlineMs: c.Now().Add(notice).UnixMilli(), Reason: "spot instance"}
			node, err := receive(c, a.Node)
			c.events = append(c.events, controller.InventoryChanged{NodeID: node.Id, Node: node})
			return err
		})
	}
}

// sendHeartbeats keeps the nodes ready. Heartbeats belong to no event, so they are not measured.
func (c *cluster) sendHeartbeats() {
	c.nextHeartbeat = c.now + heartbeatInterval
	for _, a := range c.agents {
		if a.session != 0 {
			c.leader.Step(controller.HeartbeatReceived{NodeID: a.Node.Id}, c.now)
		}
	}
}

// counts returns the sum of all agents' counts.
func (c *cluster) counts() simagent.Counts {
	var sum simagent.Counts
	for _, a := range c.agents {
		sum.Add(a.Counts())
	}
	return sum
}

// agentsOf returns the agents on which a job is running.
func (c *cluster) agentsOf(jobID string) []*agent {
	var agents []*agent
	for _, a := range c.agents {
		if a.Runs(jobID) {
			agents = append(agents, a)
		}
	}
	return agents
}
