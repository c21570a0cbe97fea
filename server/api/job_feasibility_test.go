package api

import (
	"fmt"
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// registerAcceleratorNode registers a node with count devices that are modeled on like.
func (r *fakeCluster) registerAcceleratorNode(id, name string, count int, like *pb.Device) {
	r.t.Helper()
	n := &pb.Node{Id: id, Name: name, Addr: "127.0.0.1:1", BootId: "boot", CpuMilli: 8000, MemoryBytes: 16 << 30, PortMin: 20000, PortMax: 20099}
	for i := range count {
		n.Devices = append(n.Devices, &pb.Device{Id: fmt.Sprintf("%s-%d", id, i), Index: int32(i), Kind: like.Kind, Model: like.Model,
			MigProfile: like.MigProfile, MemoryBytes: like.MemoryBytes, Health: pb.DeviceHealth_DEVICE_HEALTH_OK})
	}
	r.mustApply(&pb.Command{Op: &pb.Command_RegisterNode{RegisterNode: &pb.RegisterNode{Node: n}}})
}

// TestSubmitDistinguishesGPUsFromTPUsAndMIGSlices checks that TPUs and MIG slices do not count as
// whole GPUs. A job that requests a device type that the cluster lacks is rejected with the correct
// reason.
func TestSubmitDistinguishesGPUsFromTPUsAndMIGSlices(t *testing.T) {
	tpu := &pb.Device{Kind: "tpu", Model: "TPU-v5e-16GB", MemoryBytes: 16 << 30}
	slice := &pb.Device{Kind: "gpu", Model: "H100-80GB", MigProfile: "1g.10gb", MemoryBytes: 10 << 30}
	for _, c := range []struct {
		name  string
		has   *pb.Device
		asks  *pb.Resources
		words string // expected error text; empty if the job is accepted
	}{
		{"a GPU of TPUs", tpu, &pb.Resources{Gpus: 1},
			"roles[0].resources: the task needs 1 GPU, but all matching devices are TPUs (hint: to use the TPUs, list only TPU models in gpu_model; otherwise, add a node with GPUs)"},
		{"a GPU or a TPU of TPUs", tpu, &pb.Resources{Gpus: 1, GpuModels: []string{"L4-24GB", "TPU-v5e-16GB"}},
			"roles[0].resources: the task needs 1 L4-24GB or TPU-v5e-16GB GPU, but all matching devices are TPUs (hint: to use the TPUs, list only TPU models in gpu_model; otherwise, add a node with GPUs)"},
		{"a TPU", tpu, &pb.Resources{Gpus: 4, GpuModel: "TPU-v5e-16GB"}, ""},
		{"too many TPUs", tpu, &pb.Resources{Gpus: 8, GpuModel: "TPU-v5e-16GB"},
			"roles[0].resources: the task needs 8 TPU-v5e-16GB GPUs, but the largest node has 4 (4 in the whole cluster) (hint: request at most 4 GPUs per task and split the work across more tasks)"},
		{"another model than the TPUs'", tpu, &pb.Resources{Gpus: 1, GpuModel: "L4-24GB"},
			"roles[0].resources: the task needs 1 L4-24GB GPU, but no node has that model; the cluster has 4 TPU-v5e-16GB (hint: request an available model, or omit gpu_model; to list the models, run: llmos nodes)"},
		{"a GPU of slices", slice, &pb.Resources{Gpus: 1},
			"roles[0].resources: the task needs 1 GPU, but all matching GPUs are partitioned into MIG instances (hint: request a MIG instance with resources.mig, or add a node with whole GPUs; to list the profiles, run: llmos nodes)"},
		{"a slice", slice, &pb.Resources{Gpus: 1, MigProfile: "1g.10gb"}, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := newFakeCluster(t)
			api := pb.NewClusterServiceClient(r.dialAs(r.startServer("s-000000000001"), roleUser, "jane"))
			r.registerAcceleratorNode("n-000000000001", "a", 4, c.has)
			spec := simpleSpec("x", 1)
			spec.Roles[0].Resources = c.asks
			_, err := api.SubmitJob(testContext(t), &pb.SubmitJobRequest{Spec: spec})
			switch {
			case err == nil && c.words != "":
				t.Errorf("SubmitJob() succeeded, want the error %q", c.words)
			case err != nil && fault.From(err).Error() != c.words:
				t.Errorf("SubmitJob() returned the error\n%q, want\n%q", fault.From(err).Error(), c.words)
			}
		})
	}
}
