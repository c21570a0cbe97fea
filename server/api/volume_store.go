package api

import (
	"context"

	"llmos/fsm/state"
	"llmos/fsm/stateversion"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// adoptStoredVersions records the versions of a restored volume that its store has, and returns the state
// with those versions. The leader does the same in the background, but a recovery must not precede that.
func (s *clusterService) adoptStoredVersions(ctx context.Context, st *state.State, v *pb.Volume) (*state.State, error) {
	d := v.Definition
	location := state.RulesForQueue(st, d.Queue).Store
	if location == "" || state.IsVolumeConfirmed(st, v) || !st.Supports(stateversion.ManagedCopies) {
		return st, nil
	}
	req := &pb.ListManagedRequest{Scope: st.ManagedScope(location, taskconventions.VolumeArtifact(d.Id))}
	var listing *pb.ListManagedResponse
	err := s.readStore(st, location, d.Queue, func(agent pb.AgentServiceClient) (err error) {
		ctx, cancel := context.WithTimeout(ctx, storeLookupTimeout)
		defer cancel()
		listing, err = agent.ListManaged(ctx, req)
		return err
	})
	if err != nil {
		cause := fault.From(err).Fault
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "volume %s may have a newer version in its store, but %s",
			d.Name, cause.Message).
			Hint("%s; to continue without the store, select a version with --version", cause.Hint)
	}
	for _, stored := range listing.Versions {
		if st.IsFromThisGeneration(stored) {
			continue
		}
		res, err := s.proposeCommand(ctx, &pb.Command{Op: &pb.Command_RecordUpload{RecordUpload: &pb.RecordUpload{Version: stored}}})
		if err != nil {
			return nil, err
		}
		if st, err = s.waitForStateIndex(ctx, res.Index); err != nil {
			return nil, err
		}
	}
	return st, nil
}
