package fsm

import (
	"cmp"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/compat"
	pb "llmos/proto/llmos/v1"
)

// adoptLoadedWeights records a version that a replica has loaded after the backup from which the state
// was restored. The newest such version becomes current, so that no engine returns to older weights.
func (a *applier) adoptLoadedWeights(replica *pb.Job, reported *pb.WeightVersion) *pb.Fault {
	known := replica.Replica.Weights
	isUnknown := reported.GetSerial() > max(known.Loaded.GetSerial(), known.Target.GetSerial())
	if !isUnknown || !a.txn.Supports(stateversion.WeightsAsContent) || !compat.ClusterGeneration(a.txn.Cluster()).IsEarlierEpoch(reported.Serial) {
		return nil
	}
	service, status := copyForWeights(a.txn.Job(replica.Parent))
	// A node gains no access to an artifact by naming it.
	v := &pb.WeightVersion{Serial: reported.Serial, Number: reported.Number, Content: known.Loaded.Content}
	source := cmp.Or(service.Spec.Service.Weights.GetArtifact().GetName(), state.WeightsArtifact(service))
	isFromSource := reported.Content.GetName() == source && len(reported.Content.ManifestSha256) == manifestDigestBytes
	if isFromSource {
		v.Content = &pb.ArtifactRef{Name: source, Version: reported.Content.Version, ManifestSha256: reported.Content.ManifestSha256}
	}
	f := a.changeReplicaWeights(replica, func(w *pb.ReplicaWeights) {
		w.Target = v
		w.Loaded = v
		w.DrainIndex = 0
		w.DrainMs = 0
	})
	if f != nil || !isFromSource || v.Serial <= status.Serial || status.NextRevision > 0 {
		return f
	}
	status.Serial = v.Serial
	status.Next = v
	status.Source = state.ContentIdentity(v.Number, v.Content.ManifestSha256)
	if f := a.acceptNextWeights(service); f != nil {
		return f
	}
	return a.txn.PutJob(service)
}
