package fsm

import (
	"fmt"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/stored"
)

// This file names the artifact with the weights that a service takes from checkpoints. Users can
// predict the name. A service therefore avoids names that exist, and then reserves its name.

// chooseWeightsName assigns an unused artifact name to a service. The service's weights status
// must be new.
func (a *applier) chooseWeightsName(service *pb.Job) {
	if !a.txn.Supports(stateversion.WeightsNames) {
		return
	}
	for n := 2; a.txn.Artifact(state.WeightsArtifact(service)) != nil; n++ {
		service.Serving.Weights.ArtifactSuffix = fmt.Sprintf("-%d", n)
	}
}

// checkNotWeightsName returns an error if an unfinished service has reserved an artifact name.
func (a *applier) checkNotWeightsName(name string) *pb.Fault {
	if !a.txn.Supports(stateversion.WeightsNames) {
		return nil
	}
	service := a.txn.Job(stored.Purpose(nil, name, nil).JobId)
	if service.GetServing().GetWeights() == nil || state.IsJobFinished(service.State) || state.WeightsArtifact(service) != name {
		return nil
	}
	return conflictError("store the files under another name", "the artifact name %s is reserved for the weights of a service", name)
}
