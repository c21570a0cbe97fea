package state

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// ContentIdentity identifies numbered content, such as an artifact version.
func ContentIdentity(number int64, digests ...[]byte) []byte {
	h := sha256.New()
	_, _ = h.Write(binary.BigEndian.AppendUint64(nil, uint64(number)))
	for _, d := range digests {
		_, _ = h.Write(d)
	}
	return h.Sum(nil)
}

// Model returns the model in the step's main part, or nil if the part describes none. A job that
// inherited the step trains on from the numbered save, so the final model has no precedence there.
func (s *SavedStep) Model() *pb.SavedModel {
	tree := s.Main().Tree
	if s.Epoch == 0 {
		return cmp.Or(tree.GetModel(), tree.GetFinalModel())
	}
	return cmp.Or(tree.GetFinalModel(), tree.GetModel())
}

// Identity identifies the save that a step is named after, and the step's model. Other files of a
// tree do not affect it.
func (s *SavedStep) Identity() []byte {
	var digests [][]byte
	for _, c := range s.RequiredCheckpoints() {
		digest := c.Tree.GetOtherContent().GetManifestSha256()
		if len(digest) == 0 {
			digest = c.ManifestSha256
		}
		digests = append(digests, digest)
	}
	digests = append(digests, s.Model().GetSha256())
	return ContentIdentity(s.Step, digests...)
}

// WeightsArtifact returns the name of the artifact with the weights that a service takes from checkpoints.
func WeightsArtifact(service *pb.Job) string {
	suffix := service.Serving.GetWeights().GetArtifactSuffix()
	return fmt.Sprintf("%s%s%d%s", service.Id, taskconventions.WeightsInfix, service.SubmitIndex, suffix)
}

// RestartsForWeights reports whether a rollout, instead of a reload, changes the weights of a service.
func RestartsForWeights(service *pb.Job) bool {
	return service.Spec.GetService().GetWeights().GetUpdate() == pb.WeightsUpdate_WEIGHTS_UPDATE_RESTART
}

// IsLoadingWeights reports whether a replica has been told to load a version, and has not confirmed it.
func IsLoadingWeights(replica *pb.Job) bool {
	w := replica.Replica.GetWeights()
	return w.GetTarget().GetSerial() != w.GetLoaded().GetSerial()
}

// HasOldWeights reports whether a replica of a service's latest revision must still load the current version.
func HasOldWeights(service, replica *pb.Job) bool {
	w := replica.Replica.GetWeights()
	return w != nil && replica.Replica.Revision == service.Serving.Revision && !RestartsForWeights(service) &&
		w.Loaded.GetSerial() != service.Serving.Weights.GetCurrent().GetSerial()
}

// WantedWeights returns the version that a placed replica's node must fetch and check next, or nil.
func WantedWeights(service, replica *pb.Job) *pb.WeightVersion {
	status, w := service.Serving.GetWeights(), replica.Replica.GetWeights()
	switch {
	case w == nil || IsLoadingWeights(replica) || !IsActiveReplica(replica) || replica.Replica.Revision != service.Serving.Revision:
		return nil
	case HasOldWeights(service, replica):
		return status.GetCurrent()
	case status.GetNextRevision() > 0:
		return nil
	}
	return status.GetNext()
}

// weightVersionsOf returns the versions that a service or a replica needs. Entries can be nil.
func weightVersionsOf(j *pb.Job) [2]*pb.WeightVersion {
	status, w := j.Serving.GetWeights(), j.Replica.GetWeights()
	return [2]*pb.WeightVersion{cmp.Or(status.GetCurrent(), w.GetLoaded()), cmp.Or(status.GetNext(), w.GetTarget())}
}

// InitialWeights returns the input that a service serves before the first version, or nil.
func InitialWeights(spec *pb.JobSpec) *pb.InputSpec {
	if path := spec.GetService().GetWeights().GetInitial(); path != "" && len(spec.Roles) > 0 {
		for _, in := range spec.Roles[0].Inputs {
			if cmp.Or(in.Path, in.Artifact.GetName()) == path {
				return in
			}
		}
	}
	return nil
}
