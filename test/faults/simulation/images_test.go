//go:build !race

package simulation

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/server/controller"
)

// This file models a registry whose tags move, and checks that all tasks of a job or an array run one image.

const tagLifetime = 5 * time.Second

func (c *cluster) resolve(image string) (reference string) {
	if strings.Contains(image, "@") {
		return image
	}
	return fmt.Sprintf("%s@%d", image, c.Now()/tagLifetime)
}

// containerEngine leaves a container runtime only to the second node, in the seeds in which nodes run images themselves.
func (n *node) containerEngine() *pb.ContainerEngine {
	if n.id == "n-1" || !n.c.Enabled("image-sandbox") {
		return nil
	}
	return &pb.ContainerEngine{SandboxArchitecture: "amd64"}
}

// imageImport is a call from a leader to a node.
type imageImport struct {
	controller.ImportImage
	leader *controller.Controller
}

func (c *cluster) startImport(call controller.ImportImage) {
	c.imports = append(c.imports, imageImport{call, c.Leader})
}

func (c *cluster) continueImports() {
	calls := c.imports
	c.imports = nil
	for _, call := range calls {
		if call.leader == c.Leader && c.HappensAboutEvery(time.Second) {
			c.step(c.nodeByID(call.NodeID).importImage(call.ImportImage))
		} else if call.leader == c.Leader {
			c.imports = append(c.imports, call)
		}
	}
}

func (n *node) importImage(call controller.ImportImage) controller.ImageImportProgressed {
	c := n.c
	if !n.isReachable() {
		return controller.ImageImportProgressed{ID: call.ID, Err: errors.New("the node is unreachable")}
	}
	if c.Now() < faultsUntil && c.OneIn(8) {
		return controller.ImageImportProgressed{ID: call.ID, Progress: &pb.ImportImageProgress{Problem: "no registry", IsTransient: true}}
	}
	reference := c.resolve(call.Request.Image)
	known := call.Request.Known
	image := &pb.StoredImage{SizeBytes: 1, Files: 1}
	if i := slices.IndexFunc(known, func(k *pb.StoredImage) bool { return k.Origin.Reference == reference }); i >= 0 {
		image.ManifestSha256 = known[i].ManifestSha256
	} else {
		image.ManifestSha256 = n.store.addUnreported(content{producer: reference})
		image.IsOnNode = true
	}
	image.Origin = &pb.ImageOrigin{Name: call.Request.Image, Reference: reference, Architecture: "amd64", Digest: reference}
	c.Logf("image-imported %s %s", n.id, reference)
	return controller.ImageImportProgressed{ID: call.ID, Progress: &pb.ImportImageProgress{Images: []*pb.StoredImage{image}}}
}

func (t *task) resolveImage() {
	if image := t.Assignment.Role.Image; image != "" {
		t.image = cmp.Or(t.Assignment.Image, &pb.FoundImage{Reference: t.n.c.resolve(image)})
	}
}

func (t *task) rejectOtherImage() {
	if pinned := t.n.agent.Assigned[t.id()].GetImage(); pinned != nil && !stored.IsSameImage(t.image, pinned) {
		t.n.c.Logf("other-image %s", t.id())
		t.end(&pb.TaskReport{State: pb.TaskState_TASK_STATE_FAILED, ExitCode: 125, Blameless: true, Reason: "another image"})
	}
}

func (p *promises) checkImage(t *task) {
	job := t.job()
	if t.Assignment.Role.Image == "" || job == nil {
		return
	}
	if t.image == nil {
		p.c.Failf("%s starts without having reported its image", t.id())
	}
	if files := t.Assignment.ImageContent; files != nil && p.c.labelOf(files.Content).producer != t.image.Reference {
		p.c.Failf("%s is pinned to %s, but gets the files of %s", t.id(), t.image.Reference, p.c.labelOf(files.Content))
	} else if files == nil && state.LacksContainerRuntime(p.c.State().Node(t.n.id)) {
		p.c.Failf("%s needs a container runtime, which node %s lacks", t.id(), t.n.id)
	}
	// A restore from a backup can lose the record of the image.
	key := fmt.Sprint(cmp.Or(job.Parent, job.Id), " ", job.SubmittedMs, " ", p.c.State().Cluster().GetGeneration())
	if p.images == nil {
		p.images = map[string]string{}
	}
	p.images[key] = cmp.Or(p.images[key], t.image.Reference)
	if p.images[key] != t.image.Reference {
		p.c.Failf("%s runs %s, but an earlier task ran %s", t.id(), t.image.Reference, p.images[key])
	}
}
