package runmetrics

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
)

func evaluationOf(step int64, number uint64, loss float64, nonFinite string) *pb.Job {
	metrics := &pb.MetricSummary{Metrics: []*pb.Metric{{Name: "loss", Last: loss, NonFinite: nonFinite}}}
	return &pb.Job{Number: number, Spec: &pb.JobSpec{Resume: &pb.ResumeSpec{Step: step}}, Metrics: metrics}
}

func TestEvaluationsCanFinishInAnyOrder(t *testing.T) {
	jobs := []*pb.Job{evaluationOf(10, 1, 5, ""), evaluationOf(20, 2, 1, ""), evaluationOf(20, 3, 3, ""), evaluationOf(30, 4, 0, "NaN")}
	own := &pb.Metric{Name: "loss", Count: 1, Last: 9, Min: 9, Max: 9}
	want := &pb.MetricSummary{Metrics: []*pb.Metric{
		{Name: "eval:loss", Count: 3, Last: 3, Min: 3, MinStep: 20, Max: 5, MaxStep: 10, NonFinite: "NaN", NonFiniteStep: 30}, own}}
	for first := range jobs {
		var metrics []*pb.EvaluationMetric
		for i := range jobs {
			metrics = AddEvaluation(metrics, jobs[(first+i)%len(jobs)])
		}
		if got := WithEvaluations(&pb.MetricSummary{Metrics: []*pb.Metric{own}}, metrics); !proto.Equal(got, want) {
			t.Errorf("starting with evaluation %d, the summary is %v, want %v", first, got, want)
		}
	}
}

func TestDownsamplingKeepsSummary(t *testing.T) {
	var metrics []*pb.EvaluationMetric
	values := map[int64]float64{1: -1, 3: 7, 999: 2}
	for step := range int64(1000) {
		metrics = AddEvaluation(metrics, evaluationOf(step, 1, values[step], ""))
	}
	want := &pb.Metric{Name: "eval:loss", Count: 1000, Last: 2, Min: -1, MinStep: 1, Max: 7, MaxStep: 3}
	if got := summarizeScores(metrics[0]); !proto.Equal(got, want) || len(metrics[0].Scores) != maxScoresPerMetric {
		t.Errorf("%d scores have the summary %v, want %d scores and %v", len(metrics[0].Scores), got, maxScoresPerMetric, want)
	}
}
