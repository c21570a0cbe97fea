package serving_test

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

func TestMissingMetricDoesNotCauseScaleDown(t *testing.T) {
	type reports = []*pb.ReplicaTraffic
	value := func(id string, v float64) *pb.ReplicaTraffic {
		return &pb.ReplicaTraffic{JobId: id, Outstanding: 2, Metric: v}
	}
	unscraped := func(id string) *pb.ReplicaTraffic {
		return &pb.ReplicaTraffic{JobId: id, Outstanding: 2, EngineWaiting: -1}
	}
	missing := func(id string) *pb.ReplicaTraffic {
		return &pb.ReplicaTraffic{JobId: id, Outstanding: 2, MetricMissing: true}
	}
	for _, c := range []struct {
		name  string
		later reports // sent after one minute at the target
		want  int
	}{
		{"no metrics can be read", reports{unscraped("a"), unscraped("b")}, 2},
		{"only the target metric is missing", reports{missing("a"), missing("b")}, 2},
		{"one replica exports the metric", reports{value("a", 4), unscraped("b")}, 2},
		{"the metric is zero", reports{value("a", 0), value("b", 0)}, 1},
		{"requests stop", nil, 1},
	} {
		spec := &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 4, Scale: &pb.ScaleSpec{Metric: "load", MetricTarget: 4}}
		table, scaler, replicas := serving.NewTrafficTable(0), serving.NewAutoscaler(), 2
		for now := time.Second; now < 30*time.Minute; now += time.Second {
			sent := c.later
			if now < time.Minute {
				sent = reports{value("a", 4), value("b", 4)}
			}
			table.HandleReport(&pb.ReportTrafficRequest{GatewayId: "g", Seq: uint64(now), Services: []*pb.ServiceTraffic{{JobId: "chat-1", Replicas: sent}}}, now)
			load := table.ServiceLoad("chat-1", now)
			load.Ready = replicas
			replicas = scaler.Decide(spec, replicas, load, now).Replicas
		}
		if replicas != c.want {
			t.Errorf("%s: Decide() chose %d replicas, want %d", c.name, replicas, c.want)
		}
	}
}

// TestEngineQueueMetricIncludesGatewayQueue has 14 requests waiting in the gateway and none in the
// engine.
func TestEngineQueueMetricIncludesGatewayQueue(t *testing.T) {
	for metric, want := range map[string]int{"vllm:num_requests_waiting": 4, "sglang:num_queue_reqs": 4, "vllm:kv_cache_usage_perc": 1} {
		spec := &pb.ServiceSpec{ReplicasMin: 1, ReplicasMax: 8, Scale: &pb.ScaleSpec{Metric: metric, MetricTarget: 4}}
		scaler, replicas := serving.NewAutoscaler(), 1
		for now := time.Second; now < 5*time.Minute; now += time.Second {
			replicas = scaler.Decide(spec, replicas, serving.LoadSample{Ready: replicas, Outstanding: 2 * replicas, Waiting: 14}, now).Replicas
		}
		if replicas != want {
			t.Errorf("Decide() with metric %s chose %d replicas, want %d", metric, replicas, want)
		}
	}
}
