package agent

import (
	"io"
	"log"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"llmos/agent/exec"
	pb "llmos/proto/llmos/v1"
)

func TestAgentLooksUpDigestForApptainer(t *testing.T) {
	server := httptest.NewServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	defer server.Close()
	repository := server.Listener.Addr().String() + "/team/train"
	tag, err := name.NewTag(repository + ":1")
	image, _ := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH})
	if err == nil {
		err = remote.Write(tag, image)
	}
	if err != nil {
		t.Fatal(err)
	}
	digest, _ := image.Digest()
	for _, c := range []struct {
		tag    string
		pinned *pb.FoundImage
		want   string
	}{
		{":1", nil, repository + "@" + digest.String()},
		{":1", &pb.FoundImage{Reference: "earlier"}, "earlier"},
		{":missing", nil, ""},
		{"@sha256:" + strings.Repeat("0", 64), nil, ""},
	} {
		s := &taskStart{assignment: &pb.Assignment{Image: c.pinned, Standing: &pb.Standing{Confined: true}}}
		s.spec = exec.Spec{Image: repository + c.tag, ApptainerPath: "apptainer"}
		if err := s.selectImage(t.Context()); err != nil || s.spec.PinnedImage.Reference != c.want {
			t.Errorf("selectImage() for %s = %v with the reference %q, want %q", c.tag, err, s.spec.PinnedImage.Reference, c.want)
		}
		if warned := strings.Contains(strings.Join(s.spec.InputWarnings, ""), "cannot pin image"); warned != (c.want == "") {
			t.Errorf("selectImage() for %s gave the warnings %q", c.tag, s.spec.InputWarnings)
		}
	}
}
