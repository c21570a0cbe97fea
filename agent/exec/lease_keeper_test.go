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

// rank is a test harness for one leaseKeeper, the part of a shim that renews a rank's permission to
// run (its lease). The harness has a fake clock, a real process to suspend, and the agent's end of
// the lease socket.
type rank struct {
	*leaseKeeper
	t     *testing.T
	clock atomic.Int64
	pid   int
	out   *json.Encoder
	in    *json.Decoder
	addr  netip.AddrPort
}

func newRank(t *testing.T, number int32, acts bool) *rank {
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	l, err := net.ListenUnix("unix", &net.UnixAddr{Net: "unix"}) // The kernel assigns an abstract address.
	if err != nil {
		t.Fatal(err)
	}
	r := &rank{t: t, pid: cmd.Process.Pid}
	r.clock.Store(int64(time.Hour))
	r.leaseKeeper = &leaseKeeper{listener: l, now: func() time.Duration { return time.Duration(r.clock.Add(int64(time.Microsecond))) }, task: leasedTask{LogNotice: func(string) {}, Freezer: stop.Freezer{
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
	r.say(LeaseRequest{Terms: &LeaseTerms{Epoch: 1, Rank: number, Key: []byte("key"), Host: "127.0.0.1", Enforced: acts}})
	r.addr = netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), uint16(r.await(func(LeaseReport) bool { return true }).Port))
	return r
}

func (r *rank) say(l LeaseRequest) {
	if err := r.out.Encode(l); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rank) await(wanted func(LeaseReport) bool) LeaseReport {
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

// awaitProcess waits until the rank's process is suspended (WUNTRACED) or resumed (WCONTINUED).
func (r *rank) awaitProcess(change int) {
	for err := error(unix.EINTR); err == unix.EINTR; {
		_, err = unix.Wait4(r.pid, nil, change, nil)
	}
}

// orphan returns a rank whose lease has expired because its only witness, the peer rank that renews
// the lease, has disappeared. It also returns the time at which the rank requested a renewal from
// the leader.
func orphan(t *testing.T, acts bool) (*rank, time.Duration) {
	ward, witness := newRank(t, 0, acts), newRank(t, 1, acts)
	ward.say(LeaseRequest{Order: &ganglease.LeaderOrder{Witnesses: []int32{1}}, Addrs: []netip.AddrPort{witness.addr}})
	ward.await(func(r LeaseReport) bool { return r.Bound })
	witness.await(func(r LeaseReport) bool { return len(r.Wards) == 1 })
	if witness.Close(false); ward.Expired() {
		t.Fatal("the lease has lapsed at once")
	}
	ward.clock.Add(int64(ganglease.Duration))
	return ward, ward.await(func(r LeaseReport) bool { return r.RequestedAt > 0 }).RequestedAt
}

func TestTaskIsSuspendedWhileGangLeaseIsExpired(t *testing.T) {
	t.Parallel()
	ward, asks := orphan(t, true)
	if ward.awaitProcess(unix.WUNTRACED); !ward.Expired() {
		t.Error("it is suspended with a lease")
	}
	ward.say(LeaseRequest{Order: &ganglease.LeaderOrder{Renews: asks}})
	if ward.awaitProcess(unix.WCONTINUED); ward.Expired() {
		t.Error("it goes on without a lease")
	}
}

func TestReportOnlyGangLeaseDoesNotSuspendTask(t *testing.T) {
	t.Parallel()
	ward, _ := orphan(t, false)
	if stat, err := procfs.ReadStat(ward.pid); err != nil || stat.State == 'T' || ward.Expired() {
		t.Errorf("state %c, %v", stat.State, err)
	}
}

func TestNewAttemptResumesSuspendedTask(t *testing.T) {
	t.Parallel()
	ward, _ := orphan(t, true)
	ward.awaitProcess(unix.WUNTRACED)
	ward.say(LeaseRequest{EndedEpoch: 1})
	ward.awaitProcess(unix.WCONTINUED)
	ward.say(LeaseRequest{Terms: &LeaseTerms{Epoch: 2, Key: []byte("next"), Enforced: true}})
	if r := ward.await(func(r LeaseReport) bool { return r.Epoch == 2 }); r.HasWitnesses || r.Bound || ward.Expired() {
		t.Errorf("%+v", r)
	}
}
