package content

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"llmos/agent/checkpoint"
	"llmos/agent/exec"
	"llmos/agent/exec/starterror"
	"llmos/agent/image"
	pb "llmos/proto/llmos/v1"
	"llmos/transport/dirtree"
)

// UnpackImage returns the directory with the node's copy of a task's image, and creates the layers of the task's overlay.
func (mgr *Manager) UnpackImage(ctx context.Context, a *pb.Assignment) (dir string, err error) {
	layers := exec.ImageLayersDir(mgr.site.TaskDir(a.GetTask().GetId()))
	if _, _, err := createLayers(layers, 0, 0); err != nil {
		return "", starterror.Wrap(starterror.Node, false, err)
	}
	return mgr.acquireImage(ctx, a.GetImageContent(), layers, "", image.Finish)
}

// UnpackStepImage is like UnpackImage for a step of a Slurm job. As with Enroot, all files belong to the job's user.
func (mgr *Manager) UnpackStepImage(ctx context.Context, a *pb.Assignment, in *pb.AssignedInput) (dir string, err error) {
	uid, gid, err := mgr.site.OwnerIDs(a)
	if err != nil {
		return "", err
	}
	layers := exec.ImageLayersDir(mgr.site.TaskDir(a.GetTask().GetId()))
	if err := os.MkdirAll(layers, 0o700); err != nil {
		return "", err
	}
	return mgr.acquireImage(ctx, in, layers, fmt.Sprintf("-%d.%d", uid, gid), func(t *dirtree.Tree, dir string) error {
		return image.FinishForUser(t, dir, max(uid, 0), max(gid, 0))
	})
}

// acquireImage keeps the copy while the directory layers exists. variant distinguishes the results of different functions finish.
func (mgr *Manager) acquireImage(
	ctx context.Context, in *pb.AssignedInput, layers, variant string, finish func(t *dirtree.Tree, dir string) error,
) (dir string, err error) {
	d, err := checkpoint.ParseDigest(in.GetContent().GetCheckpoint().GetManifestSha256())
	if err != nil {
		return "", err
	}
	unpack := func(root string) (copyRecord, error) {
		record := copyRecord{Sources: []*copySource{{Digest: d}}, Bytes: in.Content.Checkpoint.GetSizeBytes()}
		s := inputStaging{dir: filepath.Dir(root), uid: -1, gid: -1, image: &dirtree.Tree{}}
		if err := mgr.stageInputWithRetry(ctx, in, s); err != nil {
			return record, err
		}
		if err := os.Rename(filepath.Join(s.dir, in.Path), root); err != nil {
			return record, err
		}
		return record, finish(s.image, root)
	}
	dir, err = mgr.copies.acquire(ctx, fmt.Sprintf("image-%x%s", d[:], variant), layers, unpack)
	// The next attempt waits for a new import if the content is lost.
	if errors.Is(err, checkpoint.ErrNoSpace) {
		const message = "node %s lacks the disk space for image %s (free space on the node, or use a smaller image): %w"
		err = fmt.Errorf(message, mgr.site.NodeName, in.GetName(), checkpoint.ErrNoSpace)
	}
	if errors.Is(err, checkpoint.ErrNoSpace) || isPermanentFetchError(err) {
		err = starterror.Wrap(starterror.Node, false, err)
	}
	return dir, err
}
