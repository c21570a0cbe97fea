package cli

import (
	"context"
	"slices"

	"llmos/cmd/llmos/submit"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func isInteractiveSpec(spec *pb.JobSpec) bool {
	return taskconventions.IsInteractive(spec.Roles[0].Command, spec.Roles[0].Ports)
}

// continueFrom makes spec start where the job with the given ID ended. A shell or notebook gets the
// job's files, and a job with checkpoints resumes from them.
func (a *app) continueFrom(ctx context.Context, s *session, id string, spec *pb.JobSpec) error {
	if !isInteractiveSpec(spec) {
		return submit.ContinueFrom(ctx, s, id, spec)
	}
	if spec.Checkpoint != nil {
		if err := submit.ContinueFrom(ctx, s, id, spec); err != nil {
			return err
		}
	}
	role := spec.Roles[0]
	if role.Workdir != "" {
		return nil // the files are still in the shared directory
	}
	files, err := s.CollectFiles(ctx, &pb.CollectFilesRequest{JobId: id, StoredOnly: true})
	if err != nil {
		return err
	}
	a.printWarnings(files.Warnings)
	if !taskconventions.IsWrittenFilesArtifact(files.Artifact.GetName()) { // older servers cannot restore files
		a.eprintf("note: the cluster has stored no files that %s wrote; to check its node, run: llmos pull %[1]s\n", id)
		return nil
	}
	role.Inputs = slices.DeleteFunc(role.Inputs, func(in *pb.InputSpec) bool { return in.Path == taskconventions.WrittenFilesInput })
	role.Inputs = append(role.Inputs, &pb.InputSpec{Artifact: files.Artifact, Path: taskconventions.WrittenFilesInput})
	return nil
}
