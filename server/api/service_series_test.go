package api

import (
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/server/serving"
)

// ServiceSeries returns empty series whose unit is the ID of the responding server.
func (b *fakeBackend) ServiceSeries(string) (*pb.GetSeriesResponse, error) {
	return &pb.GetSeriesResponse{Series: []*pb.Series{{Name: serving.FirstByteSeries, Unit: b.id}, {Name: serving.RequestRateSeries, Unit: b.id}}}, nil
}

func TestServiceTrafficMetricsAreReadFromLeader(t *testing.T) {
	r := newFakeCluster(t)
	leader, follower := r.startServer("s-000000000001"), r.startServer("s-000000000002")
	r.setLeader(leader.id)
	r.registerNode("n-000000000001", "gpu-1", "127.0.0.1:1", 1)
	api := pb.NewClusterServiceClient(r.dialAs(follower, roleUser, "jane"))
	spec := &pb.JobSpec{Name: "web", Kind: pb.JobKind_JOB_KIND_SERVICE, Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Command: []string{"serve"}}}}
	if _, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: spec}); err != nil {
		t.Fatal(err)
	}
	got, err := api.GetSeries(testContext(t), &pb.GetSeriesRequest{JobId: "web", Names: []string{"loss," + serving.RequestRateSeries}})
	if err != nil || len(got.Series) != 1 || got.Series[0].Name != serving.RequestRateSeries || got.Series[0].Unit != leader.id {
		t.Errorf("GetSeries() = %v, %v; want the request rate from the leader %s", got, err, leader.id)
	}
}
