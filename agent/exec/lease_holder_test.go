package exec

import (
	"encoding/json"
	"net"
	"net/netip"
	"os/exec"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
	"llmos/agent/exec/stop"
	"llmos/proto/ganglease"
)

// leaseHarness is a test harness for one leaseHolder, the part of a shim that renews a rank's
// permission to run (its lease). The harness has a fake clock, a real process to suspend, and the
// agent's end of the lease socket.
type leaseHarness struct {
	*leaseHolder
	t     *testing.T
	clock atomic.Int64
	pid   int
	out   *json.Encoder
	in    *json.Decoder
	addr  netip.AddrPort
}

func newLeaseHarness(t *testing.T, number int32, acts bool) *leaseHarness {
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix"}) // The kernel assigns an abstract address.
	if err != nil {
		t.Fatal(err)
	}
	r := &leaseHarness{t: t, pid: cmd.Process.Pid}
	r.clock.Store(int64(time.Hour))
	r.leaseHolder = &leaseHolder{listener: l, now: func() time.Duration { return time.Duration(r.clock.Add(int64(time.Microsecond))) }, task: leasedTask{LogNotice: func(string) {}, Freezer: stop.Freezer{
		List:   func(sig unix.Signal) []*stop.Process { return stop.ListProcessTrees(r.pid, true, nil, sig) },
		Signal: func(p *stop.Process, sig unix.Signal) { _ = procfs.SignalIfSameProcess(p.PID, p.StartTicks, sig) }}}}
	r.wg.Go(r.acceptAgents)
	t.Cleanup(func() { r.Close(false) })
	c, err := net.Dial("unix", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	r.out, r.in = json.NewEncoder(c), json.NewDecoder(c)
	r.sendLeaseRequest(LeaseRequest{Terms: &LeaseTerms{Epoch: 1, Rank: number, Key: []byte("key"), Host: "127.0.0.1", Enforced: acts}})
	r.addr = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), uint16(r.waitForLeaseReport(func(LeaseReport) bool { return true }).Port))
	return r
}

func (r *leaseHarness) sendLeaseRequest(l LeaseRequest) {
	if err := r.out.Encode(l); err != nil {
		r.t.Fatal(err)
	}
}

func (r *leaseHarness) waitForLeaseReport(wanted func(LeaseReport) bool) LeaseReport {
	for {
		var message LeaseReport
		if err := r.in.Decode(&message); err != nil {
			r.t.Fatal(err)
		}
		if wanted(message) {
			return message
		}
	}
}

// waitForProcessStateChange waits until the rank's process is suspended (WUNTRACED) or resumed
// (WCONTINUED).
func (r *leaseHarness) waitForProcessStateChange(change int) {
	for err := error(unix.EINTR); err == unix.EINTR; {
		_, err = unix.Wait4(r.pid, nil, change, nil)
	}
}

// newRankWithExpiredLease returns a rank whose lease has expired because its only witness, the peer
// rank that renews the lease, has disappeared. It also returns the time at which the rank requested
// a renewal from the leader.
func newRankWithExpiredLease(t *testing.T, acts bool) (*leaseHarness, time.Duration) {
	ward, witness := newLeaseHarness(t, 0, acts), newLeaseHarness(t, 1, acts)
	ward.sendLeaseRequest(LeaseRequest{Order: &ganglease.LeaderOrder{Witnesses: []int32{1}}, Addrs: []netip.AddrPort{witness.addr}})
	ward.waitForLeaseReport(func(r LeaseReport) bool { return r.Bound })
	witness.waitForLeaseReport(func(r LeaseReport) bool { return len(r.Wards) == 1 })
	if witness.Close(false); ward.Expired() {
		t.Fatal("Expired() = true right after the witness closed, want a lease that is still valid")
	}
	ward.clock.Add(int64(ganglease.Duration))
	return ward, ward.waitForLeaseReport(func(r LeaseReport) bool { return r.RequestedAt > 0 }).RequestedAt
}

func TestTaskIsSuspendedWhileGangLeaseIsExpired(t *testing.T) {
	t.Parallel()
	ward, asks := newRankWithExpiredLease(t, true)
	if ward.waitForProcessStateChange(unix.WUNTRACED); !ward.Expired() {
		t.Error("Expired() = false for a suspended task, want true")
	}
	ward.sendLeaseRequest(LeaseRequest{Order: &ganglease.LeaderOrder{Renews: asks}})
	if ward.waitForProcessStateChange(unix.WCONTINUED); ward.Expired() {
		t.Error("Expired() = true for a resumed task, want false")
	}
}

func TestReportOnlyGangLeaseDoesNotSuspendTask(t *testing.T) {
	t.Parallel()
	ward, _ := newRankWithExpiredLease(t, false)
	if stat, err := procfs.ReadStat(ward.pid); err != nil || stat.State == 'T' || ward.Expired() {
		t.Errorf("the task process is in state %c (error %v), want it running with an unexpired lease in report-only mode",
			stat.State, err)
	}
}

func TestNewAttemptResumesSuspendedTask(t *testing.T) {
	t.Parallel()
	ward, _ := newRankWithExpiredLease(t, true)
	ward.waitForProcessStateChange(unix.WUNTRACED)
	ward.sendLeaseRequest(LeaseRequest{EndedEpoch: 1})
	ward.waitForProcessStateChange(unix.WCONTINUED)
	ward.sendLeaseRequest(LeaseRequest{Terms: &LeaseTerms{Epoch: 2, Key: []byte("next"), Enforced: true}})
	if r := ward.waitForLeaseReport(func(r LeaseReport) bool { return r.Epoch == 2 }); r.HasWitnesses || r.Bound || ward.Expired() {
		t.Errorf("the lease report for attempt 2 is %+v, want an unexpired lease that is unbound and has no witnesses", r)
	}
}
