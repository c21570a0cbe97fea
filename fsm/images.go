package fsm

import (
	"slices"

	"llmos/fsm/state"
	pb "llmos/proto/llmos/v1"
)

// pinImage records the image that a held task has resolved, unless its job has one for that name. It reports whether the
// state has changed.
func (a *applier) pinImage(task *pb.Task, image *pb.FoundImage) (bool, *pb.Fault) {
	if !state.CanPinImage(image) {
		return false, nil
	}
	job := a.txn.Job(task.JobId)
	name := state.RegistryImage(job.GetSpec(), task.Role)
	record := state.FindImageRecord(a.txn.Job, job)
	old := record.Find(name)
	if name == "" || old.GetImage() != nil {
		return false, nil
	}
	pinned := &pb.PinnedImage{Name: name, ImportProblem: old.GetImportProblem()}
	pinned.Image = &pb.FoundImage{Id: image.Id, Reference: image.Reference}
	return true, a.putPinnedImage(record, pinned)
}

// putPinnedImage adds or replaces an entry of a record.
func (a *applier) putPinnedImage(record state.ImageRecord, pinned *pb.PinnedImage) *pb.Fault {
	images := slices.DeleteFunc(slices.Clone(record.Images()), func(old *pb.PinnedImage) bool { return old.Name == pinned.Name })
	images = append(images, pinned)
	next := state.CopyJob(record.Job)
	if record.IsPrevious {
		next.Serving = state.CopyServiceStatus(next.Serving)
		next.Serving.PreviousImages = images
	} else {
		next.Images = images
	}
	return a.txn.PutJob(next)
}

// leaveImagesToReplicas copies the pins of a service's revision to its replicas, which can outlive the service's record
// of that revision.
func (a *applier) leaveImagesToReplicas(service *pb.Job) *pb.Fault {
	if len(service.Images) == 0 {
		return nil
	}
	for _, replica := range a.txn.Replicas(service.Id) {
		if replica.Replica.Revision != service.Serving.Revision {
			continue
		}
		next := state.CopyJob(replica)
		next.Images = service.Images
		if f := a.txn.PutJob(next); f != nil {
			return f
		}
	}
	return nil
}
