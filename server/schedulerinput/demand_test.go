package schedulerinput

import (
	"strings"
	"testing"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/server/scheduler"
)

func TestJobGetsTPUOnlyIfItRequestsTPUModel(t *testing.T) {
	for _, c := range []struct {
		model  string
		models []string
		want   string
	}{
		{"", nil, ""},
		{"H100-80GB", nil, ""},
		{"TPU-v5e-16GB", nil, scheduler.ProfileTPU},
		{"", []string{"TPU-v4-32GB", "TPU-v5e-16GB"}, scheduler.ProfileTPU},
		{"", []string{"TPU-v4-32GB", "L4-24GB"}, ""},
	} {
		role := &pb.RoleSpec{Resources: &pb.Resources{Gpus: 1, GpuModel: c.model, GpuModels: c.models}}
		if got := RequestFromRole(role).Profile; got != c.want {
			t.Errorf("RequestFromRole(%+v).Profile = %q, want %q", c, got, c.want)
		}
	}
	for kind, want := range map[string]string{"gpu": "", "tpu": scheduler.ProfileTPU} {
		if got := DeviceFromProto(&pb.Device{Kind: kind}).Profile; got != want {
			t.Errorf("DeviceFromProto(%s).Profile = %q, want %q", kind, got, want)
		}
	}
}

func TestNodeLabelsMergeCustomAndBuiltInLabels(t *testing.T) {
	n := &pb.Node{Os: "linux", CpuModel: "EPYC", TaskUser: "train", BoundsNetwork: true, CheckpointTrees: true,
		Labels: map[string]string{"os": "mine", "rack": "r7"}}
	got := NodeLabels(n)
	if len(got) != 4 || got[labelNodeSize] == "" || got["os"] != "mine" || got["cpu_model"] != "EPYC" || got["rack"] != "r7" || len(n.Labels) != 2 {
		t.Errorf("NodeLabels() = %v for the custom labels %v, want both unchanged custom labels plus cpu_model and the size", got, n.Labels)
	}
}

// TestImageFileRequiresNodeWithApptainer checks that a job with an image file fits only on nodes
// with Apptainer, whereas a registry image fits on any node with a container runtime.
func TestImageFileRequiresNodeWithApptainer(t *testing.T) {
	nodes := []*pb.Node{
		{Id: "both", Engine: &pb.ContainerEngine{Kind: "docker", FileRunner: "/usr/bin/apptainer"}},
		{Id: "docker", Engine: &pb.ContainerEngine{Kind: "docker"}},
		{Id: "files", Engine: &pb.ContainerEngine{Kind: "apptainer", FileRunner: "/usr/bin/apptainer"}},
		{Id: "none", Engine: &pb.ContainerEngine{}},
	}
	for image, want := range map[string]string{"/shared/train.sif": "both files", "python:3.12": "both docker files", "": "both docker files none"} {
		job, fits := JobFromSpec(&pb.JobSpec{Roles: []*pb.RoleSpec{{Name: "worker", Count: 1, Image: image}}}), ""
		for _, n := range nodes {
			node := scheduler.Node{ID: n.Id, Name: n.Id, Labels: NodeLabels(n), NoContainerRuntime: state.RunsNoImages(n), CPU: 1}
			reason := scheduler.CheckFeasible(job, []scheduler.Node{node})
			if reason.Cause == scheduler.CauseNone {
				fits += " " + n.Id
			} else if n.Id == "docker" && reason.Text != "no eligible nodes: the job requires nodes where Apptainer can run /shared/train.sif" {
				t.Errorf("CheckFeasible() for image %s on node %s = %q, want a reason that names Apptainer", image, n.Id, reason.Text)
			}
		}
		if strings.TrimSpace(fits) != want {
			t.Errorf("image %q fits on nodes%s, want %s", image, fits, want)
		}
	}
}

// TestJobFitsOnlyNodesThatAllowMountedPaths checks that a node must allow each mounted directory,
// or a parent of it, by path or by name.
func TestJobFitsOnlyNodesThatAllowMountedPaths(t *testing.T) {
	nodes := []*pb.Node{
		{Id: "all", Folders: []*pb.HostFolder{{Path: "/"}}},
		{Id: "data", Folders: []*pb.HostFolder{{Path: "/mnt/datasets/", Name: "datasets", ReadOnly: true}}},
		{Id: "none"},
	}
	for source, want := range map[string]string{"/mnt/datasets": "all data", "/mnt/datasets/imagenet": "all data", "/mnt": "all", "/mnt/datasets2": "all",
		"datasets/imagenet": "data", "models": "", "": "all data none"} {
		spec := &pb.JobSpec{Roles: []*pb.RoleSpec{{Name: "worker", Count: 1}}}
		if source != "" {
			spec.Roles[0].Mounts = []*pb.MountSpec{{Source: source}}
		}
		job, fits := JobFromSpec(spec), ""
		for _, n := range nodes {
			reason := scheduler.CheckFeasible(job, []scheduler.Node{{ID: n.Id, Name: n.Id, Labels: NodeLabels(n), CPU: 1}})
			if reason.Cause == scheduler.CauseNone {
				fits += " " + n.Id
			} else if reason.Text != "no eligible nodes: the job requires nodes where tasks are allowed to mount "+source {
				t.Errorf("CheckFeasible() for mount %s on node %s = %q, want a reason that names the mount", source, n.Id, reason.Text)
			}
		}
		if strings.TrimSpace(fits) != want {
			t.Errorf("mount %q fits on nodes%s, want %s", source, fits, want)
		}
	}
}
