package clustercmd

import (
	"testing"

	pb "llmos/proto/llmos/v1"
)

func TestNodeBandwidthIsRenderedAsMatrix(t *testing.T) {
	node := func(name string, links ...*pb.LinkSample) *pb.NodeView {
		return &pb.NodeView{Node: &pb.Node{Id: "n-" + name, Name: name}, Sample: &pb.NodeSample{Links: links}}
	}
	got := linkBandwidthMatrix([]*pb.NodeView{
		node("gpu-1", &pb.LinkSample{NodeId: "n-gpu-2", BytesPerS: 1 << 30}, &pb.LinkSample{NodeId: "n-gpu-3", BytesPerS: 12 << 20, Probed: true}),
		node("gpu-2", &pb.LinkSample{NodeId: "n-gpu-1", BytesPerS: 900 << 20}), node("gpu-3")}).Render(0, false)
	want := `FROM \ TO  gpu-1  gpu-2  gpu-3
gpu-1          ·  900Mi      -
gpu-2      1.0Gi      ·      -
gpu-3      ~12Mi      -      ·
`
	if got != want {
		t.Errorf("the bandwidth matrix is\n%swant\n%s", got, want)
	}
}
