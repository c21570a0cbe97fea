package jobreport

import (
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestEvaluationSeriesUsesCheckpointSteps(t *testing.T) {
	c, err := NewSeriesCollector(&pb.GetSeriesRequest{Names: []string{"eval:loss"}})
	if err != nil {
		t.Fatal(err)
	}
	scores := []*pb.EvaluationScore{{Step: 10, Value: 2}, {Step: 20, NonFinite: "NaN"}, {Step: 30, Value: 1}}
	c.AddEvaluations(&pb.Job{EvaluationMetrics: []*pb.EvaluationMetric{{Name: "f1", Scores: scores}, {Name: "loss", Scores: scores}}}, 0)
	got := c.Response().Series
	if len(got) != 1 || !slices.Equal(got[0].Step, []float64{10, 30}) || !slices.Equal(got[0].Value, []float64{2, 1}) {
		t.Errorf("the series are %v, want only the values 2 and 1 at steps 10 and 30", got)
	}
}
