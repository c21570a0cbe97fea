package metrics_test

import (
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"flag"

	"llmos/fsm"
	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/server/gateway"
	"llmos/server/metrics"
)

var rewrite = flag.Bool("rewrite", false, "write testdata")

// fakeSource is a fake metrics.Source for a cluster with two nodes, one running job and one pending
// job.
type fakeSource struct {
	st       *state.State
	isLeader bool
}

func (s *fakeSource) LocalState() *state.State { return s.st }
func (s *fakeSource) ServerStatus() metrics.ServerStatus {
	return metrics.ServerStatus{ServerID: "s-1", Version: "test", IsLeader: s.isLeader, Term: 3, Commit: 12, Applied: 11, NowMS: 95_000,
		CertExpiry: time.Unix(2000, 0), CAExpiry: time.Unix(3000, 0), DiskFree: 1 << 30, DiskSize: 4 << 30, LastBackup: time.Unix(70, 0)}
}

func (s *fakeSource) NodeSample(node string) *pb.NodeSample {
	if node != "n-2" {
		return nil
	}
	return &pb.NodeSample{DiskFreeBytes: 1 << 20}
}

func (s *fakeSource) GatewayStats() []gateway.ServiceStats {
	var t gateway.RequestStats
	t.Record(200, 10*time.Millisecond, 2*time.Second)
	t.Record(503, 0, time.Second)
	return []gateway.ServiceStats{{ID: "chat-1", Queue: "default", StatsSnapshot: t.Snapshot()}}
}

func (s *fakeSource) JobProgress(job string) []*pb.Progress {
	if job != "train-1" {
		return nil
	}
	return []*pb.Progress{
		{TaskId: "train-1.e1.r0", Rank: 0, Step: 120, Steps: 400, Values: map[string]float64{"loss": 1.5, "tokens_per_s": 5400},
			Sample: &pb.Sample{CpuMilli: 1500, MemoryBytes: 1 << 30, DiskBytes: 4096, GpuMemoryBytes: 60 << 30, GpuPercent: 93,
				Disk: &pb.Rate{InBytesPerS: 5000}, Network: &pb.Rate{InBytesPerS: 70, OutBytesPerS: 80}}},
		{TaskId: "train-1.e1.r1", Rank: 1, Step: 119, Sample: &pb.Sample{CpuMilli: 1400, MemoryBytes: 1 << 30, GpuPercent: -1}},
	}
}

func (s *fakeSource) ContentHealth() *pb.ContentHealth {
	return state.NewContentIndex(s.LocalState()).Health()
}

func (s *fakeSource) StalledRanks(job string) []*pb.Stall {
	if job != "train-1" {
		return nil
	}
	return []*pb.Stall{{Rank: 1}}
}

func (s *fakeSource) ServiceView(job string) *pb.ServiceView {
	if job != "chat-1" {
		return nil
	}
	return &pb.ServiceView{Ready: 2, Outstanding: 5, Waiting: 1, RequestsPerS: 1.5, TokensPerS: 200, FailedShare: 0.25}
}

func submitServiceCommand(name string) *pb.Command {
	c := submitJobCommand(name, 1)
	spec := c.GetSubmitJob().Spec
	spec.Kind, spec.Roles[0].Ports, spec.Service = pb.JobKind_JOB_KIND_SERVICE, []string{"http"}, &pb.ServiceSpec{ReplicasMin: 3, ReplicasMax: 3}
	return c
}

func registerNodeCommand(id, name string) *pb.Command {
	n := &pb.Node{Id: id, Name: name, Addr: name + ":7301", BootId: "b", CpuMilli: 8000, MemoryBytes: 16 << 30, PortMin: 20000, PortMax: 20100}
	n.Devices = []*pb.Device{{Id: id + ".0", Kind: "gpu", Vendor: "scripted", Model: "H100-80GB", MemoryBytes: 80 << 30, Health: pb.DeviceHealth_DEVICE_HEALTH_OK, NumaNode: -1}}
	if n.DiskBytes = 1 << 40; id == "n-3" {
		n.Unfit, n.Devices[0].Health, n.Devices[0].Reason = "its disk is full", pb.DeviceHealth_DEVICE_HEALTH_FAILED, "XID 79"
	}
	return &pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}}
}

func submitJobCommand(name string, count int32) *pb.Command {
	spec := &pb.JobSpec{Name: name, Kind: pb.JobKind_JOB_KIND_BATCH, Priority: 50, Roles: []*pb.RoleSpec{{Name: "worker", Count: count, Command: []string{"true"},
		Resources: &pb.Resources{CpuMilli: 1000, MemoryBytes: 1 << 30, Gpus: 1}}}}
	return &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{Spec: spec, User: "u"}}}
}

// newClusterState builds the test cluster's state by applying a few commands.
func newClusterState(t *testing.T, more ...*pb.Command) *state.State {
	t.Helper()
	f := fsm.New()
	place := func(node, device string) *pb.TaskPlacement {
		return &pb.TaskPlacement{NodeId: node, Devices: []*pb.DeviceGrant{{DeviceId: device, ShareMilli: 1000, MemoryBytes: 80 << 30}}}
	}
	gang := &pb.GangPlacement{JobId: "train-1", Epoch: 1, Tasks: []*pb.TaskPlacement{place("n-1", "n-1.0"), place("n-2", "n-2.0")}}
	gang.Tasks[0].Ports = []int32{20001}
	index := uint64(0)
	for _, c := range append([]*pb.Command{
		{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{Meta: &pb.ClusterMeta{ClusterId: "c-000000000001", Name: "test", StateVersion: fsm.StateVersion}}}},
		registerNodeCommand("n-1", "gpu-1"), registerNodeCommand("n-2", "gpu-2"), registerNodeCommand("n-3", "gpu-3"), submitJobCommand("train", 2), submitJobCommand("waits", 1), submitServiceCommand("chat"),
		{Op: &pb.Command_ApplyPlan{ApplyPlan: &pb.ApplyPlan{Gangs: []*pb.GangPlacement{gang}}}},
		submitJobCommand("regretted", 1), {Op: &pb.Command_StopJob{StopJob: &pb.StopJob{JobId: "regretted-1"}}},
		{Op: &pb.Command_Collect{Collect: &pb.Collect{JobsFinishedBeforeMs: 1 << 40, Limit: 10}}},
		{Op: &pb.Command_ChangeCluster{ChangeCluster: &pb.ChangeCluster{Saved: true}}},
	}, more...) {
		index++
		for _, r := range f.Apply(index, &pb.Entry{TimeMs: int64(index) * 1000, Commands: []*pb.Command{c}}) {
			if r.Fault != nil {
				t.Fatalf("Apply() of a setup command failed: %v", r.Fault)
			}
			for _, g := range r.Gangs {
				if g.Fault != nil {
					t.Fatalf("placing a gang in the test cluster failed: %v", g.Fault)
				}
			}
		}
	}
	return f.State()
}

// llmosMetricLine matches the llmos metrics, which excludes the Go runtime and process metrics.
var llmosMetricLine = regexp.MustCompile(`(?m)^llmos_.*$`)

func scrapeMetrics(src metrics.Source) string {
	answer := httptest.NewRecorder()
	metrics.Handler(src).ServeHTTP(answer, httptest.NewRequest("GET", "/metrics", nil))
	return strings.Join(llmosMetricLine.FindAllString(answer.Body.String(), -1), "\n") + "\n"
}

// TestLeaderMetricsMatchGoldenFile compares all metrics of a small cluster with
// testdata/figures.txt. Run it with -rewrite to update that file.
func TestLeaderMetricsMatchGoldenFile(t *testing.T) {
	got := scrapeMetrics(&fakeSource{st: newClusterState(t), isLeader: true})
	const path = "testdata/figures.txt"
	if *rewrite {
		if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("the leader's metrics do not match the golden file\ngot:\n%s\nwant:\n%s", got, want)
	}
}

// TestFollowerExportsOnlyServerMetrics checks that a follower omits job and task metrics, so that a
// sum over all servers counts each job once.
func TestFollowerExportsOnlyServerMetrics(t *testing.T) {
	got := scrapeMetrics(&fakeSource{st: newClusterState(t)})
	if strings.Contains(got, "llmos_jobs") || strings.Contains(got, "llmos_task") || !strings.Contains(got, "llmos_server_applied_index 11") {
		t.Errorf("the follower exports these metrics, want server metrics and no job or task metrics:\n%s", got)
	}
}

func TestReinstalledHostHasSeparateSeries(t *testing.T) {
	silent := &pb.Command{Op: &pb.Command_SetNodeState{SetNodeState: &pb.SetNodeState{NodeId: "n-3", State: pb.NodeState_NODE_STATE_SILENT}}}
	again := registerNodeCommand("n-0", "gpu-3")
	again.GetRegisterNode().Node.Unfit = "its disk is full"
	got := scrapeMetrics(&fakeSource{st: newClusterState(t, silent, again), isLeader: true})
	if !strings.Contains(got, `llmos_node_unfit{node="gpu-3"} 1`) || !strings.Contains(got, `llmos_node_unfit{node="n-3"} 1`) {
		t.Errorf("the metrics lack llmos_node_unfit series, want the new node by name and the old node by ID:\n%s", got)
	}
}

func TestVolumeWithOneCopyIsUnprotected(t *testing.T) {
	content := &pb.ArtifactVersion{ManifestSha256: make([]byte, 32), ContentName: taskconventions.VolumeContentName,
		NodeIds: []string{"n-1"}}
	volume := &pb.NewVolume{Definition: &pb.VolumeDefinition{Name: "db", Queue: "default", LimitBytes: 1 << 30}, Content: content}
	create := &pb.Command{Op: &pb.Command_ChangeVolume{ChangeVolume: &pb.ChangeVolume{Change: &pb.ChangeVolume_Create{Create: volume}}}}
	st := newClusterState(t, create)
	id := st.FindVolume("db", "default", "").Definition.Id
	got := scrapeMetrics(&fakeSource{st: st, isLeader: true})
	labels := `{queue="default",volume="db",volume_id="` + id + `"} `
	if !strings.Contains(got, "llmos_volume_unprotected"+labels+"1\n") || !strings.Contains(got, "llmos_volume_stored_age_seconds"+labels) {
		t.Errorf("the metrics do not show the volume as unprotected:\n%s", got)
	}
	hold := &pb.HoldArtifact{NodeId: "n-2", Artifact: taskconventions.VolumeArtifact(id), Version: 1,
		ManifestSha256: content.ManifestSha256}
	st = newClusterState(t, create, &pb.Command{Op: &pb.Command_HoldArtifact{HoldArtifact: hold}})
	if got := scrapeMetrics(&fakeSource{st: st, isLeader: true}); strings.Contains(got, "llmos_volume_") {
		t.Errorf("an idle volume with two copies has a series:\n%s", got)
	}
}
