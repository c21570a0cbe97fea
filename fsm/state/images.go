package state

import (
	"crypto/sha256"
	"fmt"
	"iter"
	"slices"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
	"llmos/proto/taskconventions"
)

// This file finds the container image that all tasks of a job must run. An import pins the image, or else the first task
// that resolves the name.

// maxImageTextBytes limits the ID and the reference of a pinned image.
const maxImageTextBytes = 1024

// ImageRecord locates the pinned images of a job.
type ImageRecord struct {
	Job        *pb.Job // the job that has the record
	IsPrevious bool    // the record is ServiceStatus.previous_images instead of Job.images
}

// FindImageRecord returns the record of j. The elements of an array, the replicas of a revision and the evaluations of a job
// share their owner's record. Each run of a cron job has its own.
func FindImageRecord(findJob func(id string) *pb.Job, j *pb.Job) ImageRecord {
	link := JobOwner(j)
	owner := findJob(link.JobID)
	switch {
	case owner == nil:
	case link.Relation == Evaluation:
		return FindImageRecord(findJob, owner)
	case link.Relation != Child:
	case owner.Spec.GetArray() != nil, j.Replica != nil && j.Replica.Revision == owner.Serving.GetRevision():
		return ImageRecord{Job: owner}
	case j.Replica != nil && j.Replica.Revision == owner.Serving.GetPreviousRevision():
		return ImageRecord{Job: owner, IsPrevious: true}
	}
	return ImageRecord{Job: j}
}

// Images returns the pinned images.
func (r ImageRecord) Images() []*pb.PinnedImage {
	if r.IsPrevious {
		return r.Job.Serving.PreviousImages
	}
	return r.Job.GetImages()
}

// Find returns the entry for a name, or nil.
func (r ImageRecord) Find(name string) *pb.PinnedImage {
	for _, pinned := range r.Images() {
		if pinned.Name == name {
			return pinned
		}
	}
	return nil
}

// ImageContents iterates over the imported images in the records of a job.
func ImageContents(j *pb.Job) iter.Seq[*pb.ArtifactRef] {
	return func(yield func(*pb.ArtifactRef) bool) {
		for _, pinned := range slices.Concat(j.Images, j.Serving.GetPreviousImages()) {
			for _, ref := range pinned.Contents {
				if !yield(ref) {
					return
				}
			}
		}
	}
}

// ImageContentFor returns the imported files with which a node runs an image in its own sandbox, or nil.
func ImageContentFor(pinned *pb.PinnedImage, n *pb.Node) *pb.ArtifactRef {
	if i := slices.Index(pinned.GetArchitectures(), n.GetEngine().GetSandboxArchitecture()); i >= 0 {
		return pinned.Contents[i]
	}
	return nil
}

// LacksContainerRuntime reports whether a node has reported that it has no Docker, Podman or Apptainer.
func LacksContainerRuntime(n *pb.Node) bool { return n.GetEngine() != nil && n.Engine.Kind == "" }

// RunsNoImages reports whether a node has neither a container runtime nor a sandbox for images.
func RunsNoImages(n *pb.Node) bool {
	return LacksContainerRuntime(n) && n.Engine.SandboxArchitecture == ""
}

// ImageArtifact returns the name of the artifact for the images that a queue imports from one repository. The jobs of cluster
// operators have their own artifact, because they can use the logins of the nodes.
func ImageArtifact(findArtifact func(name string) *pb.Artifact, queue string, confined bool, image string) string {
	for n := 0; ; n++ { // a user can have taken a name
		sum := sha256.Sum256(fmt.Appendln(nil, queue, confined, taskconventions.ImageRepository(image), n))
		name := fmt.Sprintf("image-%x", sum[:16])
		if a := findArtifact(name); a == nil || a.Purpose.GetKind() == stored.Image && a.Queue == queue {
			return name
		}
	}
}

// RegistryImage returns the name of a role's image, or "" if the role has none or runs an image file.
func RegistryImage(spec *pb.JobSpec, role string) string {
	for _, r := range spec.GetRoles() {
		if r.Name == role && !taskconventions.IsImageFile(r.Image) {
			return r.Image
		}
	}
	return ""
}

// CanPinImage reports whether other nodes can pull an image that a node has resolved.
func CanPinImage(image *pb.FoundImage) bool {
	return stored.ImageDigest(image) != "" && len(image.Reference) <= maxImageTextBytes && len(image.Id) <= maxImageTextBytes
}
