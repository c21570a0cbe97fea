package exec

import (
	"bufio"
	"encoding/json"
	"net"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/stop"
	"llmos/proto/ganglease"
)

// This file maintains a rank's gang lease. The code runs in the shim, which outlives the agent. The
// shim exchanges the messages of package ganglease with other hosts, and suspends the task while the
// lease is expired. Lease handling never waits for disk I/O, so a slow disk cannot delay a renewal.
//
// The agent connects to a socket in the task directory, sends LeaseRequests and reads LeaseReports.
// The first request contains the LeaseTerms.

// leaseSocketFile is the name of the lease socket in the task directory.
const leaseSocketFile = "lease.sock"

// MaxLeaseRequestBytes limits the length of an encoded LeaseRequest.
const MaxLeaseRequestBytes = 128 << 10

// LeaseTerms identifies the rank that holds a lease and configures the lease.
type LeaseTerms struct {
	Epoch    uint64 `json:"epoch"`
	Rank     int32  `json:"rank"`
	Key      []byte `json:"key"`  // the attempt key
	Host     string `json:"host"` // address at which other ranks reach this rank
	Enforced bool   `json:"acts"` // suspend the task when the lease expires
}

// LeaseRequest is a message from the agent. It carries new terms, an order from the leader, or
// notice that the task has ended.
type LeaseRequest struct {
	EndedEpoch uint64                 `json:"over,omitempty"` // epoch of an ended task whose processes wait to continue as the next task
	Terms      *LeaseTerms            `json:"terms,omitempty"`
	Order      *ganglease.LeaderOrder `json:"order,omitempty"`
	Addrs      []netip.AddrPort       `json:"addrs,omitempty"` // addresses of Order.Witnesses, in the same order
}

// LeaseReport is a lease status report from the shim to the agent.
type LeaseReport struct {
	ganglease.Report
	Epoch uint64 `json:"epoch"`
	Port  int    `json:"port"`
}

// leasedTask holds the operations that a leaseHolder performs on a task.
type leasedTask struct {
	stop.Freezer
	Kill      func(reason string) // used if the task cannot be suspended
	LogNotice func(text string)   // writes to the task log
}

// leaseHolder maintains the lease of one task. Expired and Close may be called on a nil
// leaseHolder.
type leaseHolder struct {
	task     leasedTask
	listener *net.UnixListener
	now      func() time.Duration
	wg       sync.WaitGroup

	mu      sync.Mutex
	closed  bool
	terms   LeaseTerms
	member  *ganglease.Member // nil before the terms arrive and after the task ends
	udp     *net.UDPConn
	addrs   map[int32]netip.AddrPort // by rank: this rank's witnesses, and ranks for which this rank is a witness
	timer   *time.Timer
	frozen  bool
	agent   net.Conn
	reports chan LeaseReport // holds the latest report for the agent
}

// newLeaseHolder returns a leaseHolder that accepts agent connections on l until Close is called.
func newLeaseHolder(l *net.UnixListener, task leasedTask) *leaseHolder {
	h := &leaseHolder{task: task, listener: l, now: timeSinceBoot}
	h.wg.Go(h.acceptAgents)
	return h
}

// timeSinceBoot reads CLOCK_BOOTTIME. Unlike Go's monotonic clock, that clock advances while the
// host is suspended.
func timeSinceBoot() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // supported since Linux 2.6.39
	return time.Duration(ts.Nano())
}

// Expired reports whether the lease is enforced and has expired, so that the task must not run.
func (h *leaseHolder) Expired() bool {
	if h == nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.expiredAt(h.now())
}

func (h *leaseHolder) expiredAt(now time.Duration) bool {
	return h.member != nil && h.terms.Enforced && now >= h.member.Deadline()
}

// finishMessageRepeats is how many times Close sends the finish messages, which are not
// acknowledged.
const finishMessageRepeats = 3

// Close stops maintaining the lease after the task has ended. The finished argument means that the
// task exited successfully without being stopped, in which case Close notifies the other ranks.
func (h *leaseHolder) Close(finished bool) {
	if h == nil {
		return
	}
	_ = h.listener.Close()
	h.mu.Lock()
	h.closed = true
	for i := 0; finished && h.member != nil && i < finishMessageRepeats; i++ {
		h.sendMessages(h.member.Finish()...)
	}
	if h.udp != nil {
		h.timer.Stop()
		_ = h.udp.Close()
	}
	h.setAgentConn(nil)
	h.mu.Unlock()
	h.wg.Wait()
}

// acceptAgents accepts agent connections. Each connection replaces the previous connection.
func (h *leaseHolder) acceptAgents() {
	for {
		c, err := h.listener.Accept()
		if err != nil {
			return
		}
		h.mu.Lock()
		if h.closed {
			c.Close()
		} else {
			h.setAgentConn(c)
		}
		h.mu.Unlock()
	}
}

// setAgentConn closes the current agent connection and starts serving c, unless c is nil. The
// caller must hold h.mu.
func (h *leaseHolder) setAgentConn(c net.Conn) {
	if h.agent != nil {
		_ = h.agent.Close()
		close(h.reports)
	}
	if h.agent, h.reports = c, nil; c == nil {
		return
	}
	reports := make(chan LeaseReport, 1)
	h.reports = reports
	h.wg.Go(func() {
		out := json.NewEncoder(c)
		for r := range reports {
			_ = out.Encode(r) // a stalled agent blocks only this goroutine
		}
	})
	h.wg.Go(func() {
		lines := bufio.NewScanner(c)
		lines.Buffer(nil, MaxLeaseRequestBytes)
		for lines.Scan() {
			var l LeaseRequest
			if json.Unmarshal(lines.Bytes(), &l) == nil {
				h.applyAndTick(func(now time.Duration) { h.handleRequest(c, l, now) })
			}
		}
	})
}

// handleRequest applies a request from the agent. Requests from a replaced connection are ignored,
// because such requests would be out of order.
func (h *leaseHolder) handleRequest(from net.Conn, l LeaseRequest, now time.Duration) {
	if from != h.agent {
		return
	}
	if l.Terms != nil && l.Terms.Epoch > h.terms.Epoch && h.ensureUDPListener(l.Terms.Host) {
		h.terms, h.member, h.addrs = *l.Terms, ganglease.NewMember(l.Terms.Rank, now), map[int32]netip.AddrPort{}
	}
	if l.EndedEpoch > 0 && l.EndedEpoch == h.terms.Epoch { // the leader relies on an ended task no longer responding
		h.member = nil
		h.setFrozen(false)
	}
	if l.Order != nil && h.member != nil && len(l.Addrs) == len(l.Order.Witnesses) {
		for i, rank := range l.Order.Witnesses {
			h.addrs[rank] = l.Addrs[i]
		}
		h.member.ApplyOrder(*l.Order, now)
	}
}

// ensureUDPListener opens the UDP port for messages from other ranks, and reports whether the port
// is open. If the port cannot be opened, the task runs without a lease.
func (h *leaseHolder) ensureUDPListener(host string) bool {
	if h.udp != nil {
		return true
	}
	udp, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(host)})
	if err != nil { // behind NAT, host is not a local address
		udp, err = net.ListenUDP("udp", nil)
	}
	if err != nil {
		h.logNoticeAsync("cannot open the socket that renews this rank's lease: " + err.Error())
		return false
	}
	h.udp, h.timer = udp, time.AfterFunc(ganglease.RequestInterval, func() { h.applyAndTick(func(time.Duration) {}) })
	h.wg.Go(func() {
		b := make([]byte, ganglease.MessageBytes+1)
		for {
			n, from, err := udp.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			h.applyAndTick(func(now time.Duration) { h.handlePacket(b[:n], from, now) })
		}
	})
	return true
}

func (h *leaseHolder) handlePacket(b []byte, from netip.AddrPort, now time.Duration) {
	if message, ok := ganglease.DecodeMessage(h.terms.Key, b); ok && h.member != nil {
		if answer, answers := h.member.HandleMessage(message, now); answers {
			h.addrs[message.From] = from
			h.sendMessages(answer)
		}
	}
}

func (h *leaseHolder) sendMessages(messages ...ganglease.Message) {
	for _, w := range messages {
		_, _ = h.udp.WriteToUDPAddrPort(w.Encode(h.terms.Key), h.addrs[w.To]) // a send error is treated as packet loss
	}
}

// applyAndTick calls do with h.mu held. It then suspends or resumes the task, sends any messages
// and report that are due, and resets the timer.
func (h *leaseHolder) applyAndTick(do func(now time.Duration)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.closed {
		return
	}
	now := h.now()
	if do(now); h.member == nil {
		return
	}
	h.setFrozen(h.expiredAt(now))
	messages, report, next := h.member.Tick(now)
	h.sendMessages(messages...)
	if report != nil && h.reports != nil {
		select {
		case <-h.reports:
		default:
		}
		h.reports <- LeaseReport{Report: *report, Epoch: h.terms.Epoch, Port: h.udp.LocalAddr().(*net.UDPAddr).Port}
	}
	h.timer.Reset(next - now)
}

// setFrozen suspends the task if the lease has expired, and resumes the task otherwise.
func (h *leaseHolder) setFrozen(expired bool) {
	const reason = "neither the job's other nodes nor the servers are reachable"
	switch {
	case expired && !h.task.Freeze():
		h.task.Kill(reason + ", and the task's container cannot be suspended")
	case expired && !h.frozen:
		h.logNoticeAsync("this rank is suspended, because " + reason)
	case !expired && h.frozen:
		h.task.Thaw()
		h.logNoticeAsync("this rank has resumed, because its lease was renewed")
	}
	h.frozen = expired
}

// logNoticeAsync writes to the task log in the background, because the write may block on the disk.
func (h *leaseHolder) logNoticeAsync(text string) { h.wg.Go(func() { h.task.LogNotice(text) }) }

// startLeaseHolder starts maintaining the task's lease, if the spec requires a lease.
func (s *shim) startLeaseHolder(processes stop.Freezer) {
	if !s.spec.Leased {
		return
	}
	l, err := listenUnixInDir(s.dir, "unix", leaseSocketFile)
	if err != nil {
		s.logWarning("cannot listen on the lease socket", err)
		return
	}
	s.lease.Store(newLeaseHolder(l, leasedTask{Freezer: processes, LogNotice: s.logNotice, Kill: func(reason string) { s.handleRequest(controlRequest{Op: opFail, Reason: reason}) }}))
}

// DialLease connects to the lease socket of the task in dir.
func DialLease(dir string) (*net.UnixConn, error) { return dialUnixInDir(dir, "unix", leaseSocketFile) }
