package agent

import (
	"bufio"
	"context"
	"encoding/json"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/rankaddr"
	"llmos/proto/util/ctxtime"
)

const (
	maxPendingLeaseOrders = 8 // orders queued per shim; a shim requests a dropped order again
	shimRedialDelay       = 2 * time.Second
	witnessLookupTimeout  = 2 * time.Second
)

// leaseRelay forwards lease reports from the node's shims to the leader and lease orders back to
// the shims. Package proto/ganglease implements the protocol, and shims continue to run it while the
// agent is down.
//
// A leaseRelay is safe for concurrent use. A nil *leaseRelay relays nothing.
type leaseRelay struct {
	node    func() *pb.Node
	changed chan struct{}

	mu      sync.Mutex
	orders  map[string]chan *pb.LeaseOrder // by task ID
	reports map[string]*pb.LeaseReport     // latest unsent report, by task ID
}

func newLeaseRelay(node func() *pb.Node) *leaseRelay {
	return &leaseRelay{node: node, changed: make(chan struct{}, 1), orders: map[string]chan *pb.LeaseOrder{}, reports: map[string]*pb.LeaseReport{}}
}

// reportsReady returns a channel that is signaled when takeReports may have new reports.
func (r *leaseRelay) reportsReady() <-chan struct{} {
	if r == nil {
		return nil
	}
	return r.changed
}

// takeReports returns a message with all unsent reports and clears them.
func (r *leaseRelay) takeReports() *pb.AgentMessage {
	r.mu.Lock()
	defer r.mu.Unlock()
	t := &pb.Telemetry{Leases: slices.Collect(maps.Values(r.reports))}
	clear(r.reports)
	return &pb.AgentMessage{Message: &pb.AgentMessage_Telemetry{Telemetry: t}}
}

// forwardOrder queues an order for the task's shim without blocking. The order is dropped if the
// queue is full.
func (r *leaseRelay) forwardOrder(o *pb.LeaseOrder) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case r.orders[o.GetTaskId()] <- o:
	default:
	}
}

// relayForTask returns functions that start and end relaying for the task in dir. Call start once
// the task's program is running. Only the first call to start has an effect.
func (r *leaseRelay) relayForTask(a *pb.Assignment, dir string) (start, end func()) {
	if r == nil || a.GetLease() == pb.LeaseMode_LEASE_MODE_UNSPECIFIED {
		return func() {}, func() {}
	}
	id, orders := a.GetTask().GetId(), make(chan *pb.LeaseOrder, maxPendingLeaseOrders)
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	start = sync.OnceFunc(func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.orders[id] = orders
		work.Go(func() {
			for ctx.Err() == nil {
				r.serveShimConn(ctx, a, dir, orders)
				_ = ctxtime.Sleep(ctx, shimRedialDelay)
			}
		})
	})
	return start, func() {
		cancel()
		work.Wait()
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.orders, id)
		delete(r.reports, id)
	}
}

// endLease ends the lease of a task whose processes are being parked. A parked task neither renews
// its lease nor acts as a witness.
func endLease(a *pb.Assignment, dir string) {
	if c, err := exec.DialLease(dir); err == nil { // if the dial fails, the task has no lease
		defer c.Close()
		_ = json.NewEncoder(c).Encode(exec.LeaseRequest{EndedEpoch: a.GetTask().GetEpoch()})
	}
}

// serveShimConn connects to the task's shim and relays messages until the connection closes.
func (r *leaseRelay) serveShimConn(ctx context.Context, a *pb.Assignment, dir string, orders <-chan *pb.LeaseOrder) {
	c, err := exec.DialLease(dir)
	if err != nil {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	context.AfterFunc(ctx, func() { c.Close() })
	var reading sync.WaitGroup
	defer reading.Wait()
	defer cancel()
	reading.Go(func() {
		defer cancel()
		r.readShimReports(c, a.GetTask())
	})
	out := json.NewEncoder(c)
	err = out.Encode(exec.LeaseRequest{Terms: &exec.LeaseTerms{Epoch: a.GetTask().GetEpoch(), Rank: a.GetTask().GetRank(), Key: a.GetAttemptKey(),
		Host: rankaddr.Host(r.node()), Enforced: a.GetLease() == pb.LeaseMode_LEASE_MODE_ACT}})
	for err == nil {
		select {
		case <-ctx.Done():
			return
		case o := <-orders:
			err = out.Encode(leaseOrderToShimMessage(ctx, o))
		}
	}
}

func (r *leaseRelay) readShimReports(c net.Conn, task *pb.Task) {
	lines := bufio.NewScanner(c)
	lines.Buffer(nil, exec.MaxLeaseRequestBytes)
	for lines.Scan() {
		var report exec.LeaseReport
		if json.Unmarshal(lines.Bytes(), &report) != nil || report.Epoch != task.GetEpoch() {
			continue
		}
		r.mu.Lock()
		r.reports[task.GetId()] = LeaseReportToProto(task.GetId(), report.Port, report.Report)
		r.mu.Unlock()
		select {
		case r.changed <- struct{}{}:
		default:
		}
	}
}

// leaseOrderToShimMessage converts an order for the shim and resolves the witnesses' addresses,
// because the shim does no DNS lookups. If any lookup fails, all witnesses are omitted and the shim
// requests them again.
func leaseOrderToShimMessage(ctx context.Context, m *pb.LeaseOrder) exec.LeaseRequest {
	o := LeaseOrderFromProto(m)
	line := exec.LeaseRequest{Order: &o}
	for _, w := range m.GetWitnesses() {
		addr, ok := resolveAddrPort(ctx, w.GetAddr())
		if !ok {
			o.Witnesses, line.Addrs = nil, nil
			break
		}
		line.Addrs = append(line.Addrs, addr)
	}
	return line
}

func resolveAddrPort(ctx context.Context, addr string) (netip.AddrPort, bool) {
	ctx, cancel := context.WithTimeout(ctx, witnessLookupTimeout)
	defer cancel()
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return netip.AddrPort{}, false
	}
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil || len(found) == 0 {
		return netip.AddrPort{}, false
	}
	at, err := netip.ParseAddrPort(net.JoinHostPort(found[0].Unmap().String(), port))
	return at, err == nil
}
