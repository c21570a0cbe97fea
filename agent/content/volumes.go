package content

import (
	"context"
	"errors"

	"google.golang.org/protobuf/proto"

	"llmos/agent/checkpoint"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/transport/chunk"
)

// This file fetches and reports content for package agent/volume.

// ReadStored fetches content that a task needs, and calls read with the complete content. If the local copy
// turns out to be corrupt, ReadStored fetches the content again and repeats the call.
func (mgr *Manager) ReadStored(ctx context.Context, name string, holding *pb.Holding, read func(*chunk.Content) error) error {
	return mgr.retryInput(ctx, &pb.AssignedInput{Name: name, Path: ".", Content: holding}, func(d checkpoint.Digest) error {
		if err := mgr.fetchIfMissing(ctx, holding, d, nil); err != nil {
			return err
		}
		c, err := mgr.Store.Open(d)
		if err != nil {
			return err
		}
		defer c.Close()
		err = read(c)
		if errors.Is(err, checkpoint.ErrCorrupt) {
			mgr.ReportCorrupt(d, err.Error())
			return errors.Join(err, errTryAnotherReplica)
		}
		if err != nil && !errors.Is(err, checkpoint.ErrNoSpace) {
			return finalError{err}
		}
		return err
	})
}

// finalError ends retryInput without another attempt.
type finalError struct{ error }

func (e finalError) Unwrap() error { return e.error }

// StageWritableCopy stages an input below dir, at the input's path. The files share nothing with the store.
func (mgr *Manager) StageWritableCopy(ctx context.Context, in *pb.AssignedInput, dir string, uid, gid int) error {
	in = proto.CloneOf(in)
	in.Use = pb.InputUse_INPUT_USE_CODE
	return mgr.stageInputWithRetry(ctx, in, inputStaging{dir: dir, uid: uid, gid: gid})
}

// volumeReportKey identifies a report about a directory. The key has the form of a task's output, so the
// node never reports the content as a replica.
func volumeReportKey(report *pb.VolumeReport) checkpoint.Key {
	artifact := taskconventions.VolumeArtifact(report.GetDefinition().GetId())
	return checkpoint.Key{Artifact: artifact, Job: "volume", Epoch: report.GetLease(), Step: int64(report.GetSequence())}
}

// ReportVolume queues a report that has no content. proof comes from the task's assignment.
func (mgr *Manager) ReportVolume(report *pb.VolumeReport, proof []byte) {
	key := volumeReportKey(report)
	mgr.send(&pb.CheckpointReport{Volume: report, Checkpoint: &pb.Checkpoint{Artifact: key.Artifact, JobId: key.Job, Epoch: key.Epoch,
		Proof: proof}})
}

// ReportVolumeFiles reports the stored files of a volume, and waits until the servers have recorded them.
func (mgr *Manager) ReportVolumeFiles(ctx context.Context, report *pb.VolumeReport, proof []byte, m *chunk.Manifest) error {
	ref := checkpoint.NewRef(volumeReportKey(report), m)
	ref.SavedMS = mgr.now().UnixMilli()
	ack := mgr.acks.expectAck(ref.Key) // first, because the answer to an earlier report would release the new Ref
	if err := mgr.Store.PutRef(ref); err != nil {
		return err
	}
	wire := refToProto(ref)
	wire.Proof = proof
	mgr.send(&pb.CheckpointReport{Volume: report, Checkpoint: wire})
	if !ack.wait(ctx) {
		mgr.Store.RemoveRefKeepContent(ref.Key) // a later report can replace this one, which then gets no answer
		mgr.acks.markLost(ref.Key)
		return errors.Join(errors.New("the stored copy was lost"), ctx.Err())
	}
	if mgr.acks.isUnknown(ack) {
		return errors.New("the servers did not accept the files")
	}
	return nil
}

// OfferVolume reports whether the servers let the node delete a directory without storing it first. digest
// identifies the content that the directory last equaled, and may be empty.
func (mgr *Manager) OfferVolume(ctx context.Context, report *pb.VolumeReport, digest []byte) (mayDelete bool) {
	ref := checkpoint.Ref{Key: volumeReportKey(report)}
	ref.Job = "volume-offer"
	copy(ref.Digest[:], digest)
	ack := mgr.acks.expectAck(ref.Key)
	defer mgr.acks.markLost(ref.Key)
	mgr.send(&pb.CheckpointReport{Volume: report, Checkpoint: refToProto(ref)})
	return ack.wait(ctx) && !mgr.acks.isUnknown(ack)
}
