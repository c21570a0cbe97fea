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

// leasedTask holds the operations that a leaseKeeper performs on a task.
type leasedTask struct {
	stop.Freezer
	Kill      func(reason string) // used if the task cannot be suspended
	LogNotice func(text string)   // writes to the task log
}

// leaseKeeper maintains the lease of one task. Expired and Close may be called on a nil
// leaseKeeper.
type leaseKeeper struct {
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

// newLeaseKeeper returns a leaseKeeper that accepts agent connections on l until Close is called.
func newLeaseKeeper(l *net.UnixListener, task leasedTask) *leaseKeeper {
	k := &leaseKeeper{task: task, listener: l, now: timeSinceBoot}
	k.wg.Go(k.acceptAgents)
	return k
}

// timeSinceBoot reads CLOCK_BOOTTIME. Unlike Go's monotonic clock, that clock advances while the
// host is suspended.
func timeSinceBoot() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts) // supported since Linux 2.6.39
	return time.Duration(ts.Nano())
}

// Expired reports whether the lease is enforced and has expired, so that the task must not run.
func (k *leaseKeeper) Expired() bool {
	if k == nil {
		return false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.expiredAt(k.now())
}

func (k *leaseKeeper) expiredAt(now time.Duration) bool {
	return k.member != nil && k.terms.Enforced && now >= k.member.Deadline()
}

// finishMessageRepeats is how many times Close sends the finish messages, which are not
// acknowledged.
const finishMessageRepeats = 3

// Close stops maintaining the lease after the task has ended. The finished argument means that the
// task exited successfully without being stopped, in which case Close notifies the other ranks.
func (k *leaseKeeper) Close(finished bool) {
	if k == nil {
		return
	}
	k.listener.Close()
	k.mu.Lock()
	k.closed = true
	for i := 0; finished && k.member != nil && i < finishMessageRepeats; i++ {
		k.sendMessages(k.member.Finish()...)
	}
	if k.udp != nil {
		k.timer.Stop()
		k.udp.Close()
	}
	k.setAgentConn(nil)
	k.mu.Unlock()
	k.wg.Wait()
}

// acceptAgents accepts agent connections. Each connection replaces the previous connection.
func (k *leaseKeeper) acceptAgents() {
	for {
		c, err := k.listener.Accept()
		if err != nil {
			return
		}
		k.mu.Lock()
		if k.closed {
			c.Close()
		} else {
			k.setAgentConn(c)
		}
		k.mu.Unlock()
	}
}

// setAgentConn closes the current agent connection and starts serving c, unless c is nil. The
// caller must hold k.mu.
func (k *leaseKeeper) setAgentConn(c net.Conn) {
	if k.agent != nil {
		k.agent.Close()
		close(k.reports)
	}
	if k.agent, k.reports = c, nil; c == nil {
		return
	}
	reports := make(chan LeaseReport, 1)
	k.reports = reports
	k.wg.Go(func() {
		out := json.NewEncoder(c)
		for r := range reports {
			_ = out.Encode(r) // a stalled agent blocks only this goroutine
		}
	})
	k.wg.Go(func() {
		lines := bufio.NewScanner(c)
		lines.Buffer(nil, MaxLeaseRequestBytes)
		for lines.Scan() {
			var l LeaseRequest
			if json.Unmarshal(lines.Bytes(), &l) == nil {
				k.applyAndTick(func(now time.Duration) { k.handleRequest(c, l, now) })
			}
		}
	})
}

// handleRequest applies a request from the agent. Requests from a replaced connection are ignored,
// because such requests would be out of order.
func (k *leaseKeeper) handleRequest(from net.Conn, l LeaseRequest, now time.Duration) {
	if from != k.agent {
		return
	}
	if l.Terms != nil && l.Terms.Epoch > k.terms.Epoch && k.ensureUDPListener(l.Terms.Host) {
		k.terms, k.member, k.addrs = *l.Terms, ganglease.NewMember(l.Terms.Rank, now), map[int32]netip.AddrPort{}
	}
	if l.EndedEpoch > 0 && l.EndedEpoch == k.terms.Epoch { // the leader relies on an ended task no longer responding
		k.member = nil
		k.setFrozen(false)
	}
	if l.Order != nil && k.member != nil && len(l.Addrs) == len(l.Order.Witnesses) {
		for i, rank := range l.Order.Witnesses {
			k.addrs[rank] = l.Addrs[i]
		}
		k.member.ApplyOrder(*l.Order, now)
	}
}

// ensureUDPListener opens the UDP port for messages from other ranks, and reports whether the port
// is open. If the port cannot be opened, the task runs without a lease.
func (k *leaseKeeper) ensureUDPListener(host string) bool {
	if k.udp != nil {
		return true
	}
	udp, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.ParseIP(host)})
	if err != nil { // behind NAT, host is not a local address
		udp, err = net.ListenUDP("udp", nil)
	}
	if err != nil {
		k.logNoticeAsync("cannot open the socket that renews this rank's lease: " + err.Error())
		return false
	}
	k.udp, k.timer = udp, time.AfterFunc(ganglease.RequestInterval, func() { k.applyAndTick(func(time.Duration) {}) })
	k.wg.Go(func() {
		b := make([]byte, ganglease.MessageBytes+1)
		for {
			n, from, err := udp.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			k.applyAndTick(func(now time.Duration) { k.handlePacket(b[:n], from, now) })
		}
	})
	return true
}

func (k *leaseKeeper) handlePacket(b []byte, from netip.AddrPort, now time.Duration) {
	if message, ok := ganglease.DecodeMessage(k.terms.Key, b); ok && k.member != nil {
		if answer, answers := k.member.HandleMessage(message, now); answers {
			k.addrs[message.From] = from
			k.sendMessages(answer)
		}
	}
}

func (k *leaseKeeper) sendMessages(messages ...ganglease.Message) {
	for _, w := range messages {
		_, _ = k.udp.WriteToUDPAddrPort(w.Encode(k.terms.Key), k.addrs[w.To]) // a send error is treated as packet loss
	}
}

// applyAndTick calls do with k.mu held. It then suspends or resumes the task, sends any messages
// and report that are due, and resets the timer.
func (k *leaseKeeper) applyAndTick(do func(now time.Duration)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return
	}
	now := k.now()
	if do(now); k.member == nil {
		return
	}
	k.setFrozen(k.expiredAt(now))
	messages, report, next := k.member.Tick(now)
	k.sendMessages(messages...)
	if report != nil && k.reports != nil {
		select {
		case <-k.reports:
		default:
		}
		k.reports <- LeaseReport{Report: *report, Epoch: k.terms.Epoch, Port: k.udp.LocalAddr().(*net.UDPAddr).Port}
	}
	k.timer.Reset(next - now)
}

// setFrozen suspends the task if the lease has expired, and resumes the task otherwise.
func (k *leaseKeeper) setFrozen(expired bool) {
	const reason = "neither the job's other nodes nor the servers are reachable"
	switch {
	case expired && !k.task.Freeze():
		k.task.Kill(reason + ", and the task's container cannot be suspended")
	case expired && !k.frozen:
		k.logNoticeAsync("this rank is suspended, because " + reason)
	case !expired && k.frozen:
		k.task.Thaw()
		k.logNoticeAsync("this rank has resumed, because its lease was renewed")
	}
	k.frozen = expired
}

// logNoticeAsync writes to the task log in the background, because the write may block on the disk.
func (k *leaseKeeper) logNoticeAsync(text string) { k.wg.Go(func() { k.task.LogNotice(text) }) }

// startLeaseKeeper starts maintaining the task's lease, if the spec requires a lease.
func (s *shim) startLeaseKeeper(processes stop.Freezer) {
	if !s.spec.Leased {
		return
	}
	l, err := listenUnixInDir(s.dir, "unix", leaseSocketFile)
	if err != nil {
		s.logWarning("cannot listen on the lease socket", err)
		return
	}
	s.lease.Store(newLeaseKeeper(l, leasedTask{Freezer: processes, LogNotice: s.logNotice, Kill: func(reason string) { s.handleRequest(controlRequest{Op: opFail, Reason: reason}) }}))
}

// DialLease connects to the lease socket of the task in dir.
func DialLease(dir string) (*net.UnixConn, error) { return dialUnixInDir(dir, "unix", leaseSocketFile) }
