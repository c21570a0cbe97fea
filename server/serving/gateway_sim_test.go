package serving_test

import (
	"slices"
	"time"

	pb "llmos/proto/llmos/v1"
)

func (w *serviceSim) gatewayByID(id string) *simGateway {
	for _, g := range w.gateways {
		if g.id == id {
			return g
		}
	}
	g := &simGateway{id: id, replicas: map[string]*pb.ReplicaTraffic{}}
	w.gateways = append(w.gateways, g)
	w.updateRoutes(g)
	return g
}

// updateRoutes updates a gateway with the newest routes.
func (w *serviceSim) updateRoutes(g *simGateway) {
	g.index, g.takes = w.index, nil
	for _, r := range w.replicas {
		if r.job.Replica.Ready && r.job.Replica.RetireMs == 0 {
			g.takes = append(g.takes, r.job.Id)
		}
	}
}

// simulateTraffic simulates one tick of traffic: requests arrive and finish, and the gateways
// report.
func (w *serviceSim) simulateTraffic() {
	for _, g := range w.gateways {
		if w.draw.IntN(3) > 0 {
			w.updateRoutes(g)
		}
		g.requests = slices.DeleteFunc(g.requests, func(q simRequest) bool {
			if q.until > w.now {
				return false
			}
			w.finishRequest(g, q.replica)
			return true
		})
		if w.draw.Float64() < w.rate*simTick.Seconds()/float64(len(w.gateways)) {
			g.arrived++
			g.waiting++
		}
		for ; g.waiting > 0; g.waiting-- {
			id := w.pickReplica(g)
			if id == "" {
				break
			}
			g.requests = append(g.requests, simRequest{id, w.now + time.Duration(w.draw.Float64()*2*float64(w.takes))})
		}
		if !g.silent && (w.now%time.Second == 0 || g.waiting > 0) {
			w.reportTraffic(g, false)
		}
	}
}

// pickReplica returns the replica that has the fewest requests from gateway g. It skips replicas
// that no longer exist or are not ready.
func (w *serviceSim) pickReplica(g *simGateway) (replicaID string) {
	best, minReplicas := "", 0
	for _, id := range g.takes {
		at := slices.IndexFunc(w.replicas, func(r *simReplica) bool { return r.job.Id == id && r.job.Replica.Ready })
		if at < 0 {
			continue
		}
		if _, silent := w.silent[w.replicas[at].node]; silent {
			continue
		}
		n := 0
		for _, q := range g.requests {
			if q.replica == id {
				n++
			}
		}
		if best == "" || n < minReplicas {
			best, minReplicas = id, n
		}
	}
	return best
}

func (d *simGateway) replicaTraffic(id string) *pb.ReplicaTraffic {
	if d.replicas[id] == nil {
		d.replicas[id] = &pb.ReplicaTraffic{JobId: id, EngineWaiting: -1}
	}
	return d.replicas[id]
}

func (w *serviceSim) finishRequest(g *simGateway, id string) {
	u := g.replicaTraffic(id)
	u.Ended++
	w.answered++
	at := slices.IndexFunc(w.replicas, func(r *simReplica) bool { return r.job.Id == id })
	if at < 0 {
		return
	}
	t := w.behaviors[w.replicas[at].job.Replica.Revision]
	u.FirstByteMs += t.latency.Milliseconds()
	if w.draw.Float64() < t.fails {
		u.Failed++
		w.failed++
	}
}

func (w *serviceSim) reportTraffic(g *simGateway, leaves bool) {
	g.seq++
	s := &pb.ServiceTraffic{JobId: "chat-1", Waiting: int32(g.waiting), Arrived: g.arrived}
	for _, q := range g.requests {
		g.replicaTraffic(q.replica).Outstanding++
	}
	for _, r := range w.replicas {
		if u := g.replicas[r.job.Id]; u != nil {
			s.Replicas = append(s.Replicas, u)
		}
	}
	g.replicas, g.arrived = map[string]*pb.ReplicaTraffic{}, 0
	w.traffic.HandleReport(&pb.ReportTrafficRequest{GatewayId: g.id, Seq: g.seq, Index: g.index, Services: []*pb.ServiceTraffic{s}, Leaves: leaves}, w.now)
	if g.waiting > 0 || w.now%time.Second == 0 {
		w.changed = true
	}
}
