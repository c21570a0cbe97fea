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
	in := a.GetImageContent()
	d, err := checkpoint.ParseDigest(in.GetContent().GetCheckpoint().GetManifestSha256())
	if err != nil {
		return "", err
	}
	layers := exec.ImageLayersDir(mgr.site.TaskDir(a.GetTask().GetId()))
	if _, _, err := createLayers(layers, 0, 0); err != nil {
		return "", starterror.Wrap(starterror.Node, false, err)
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
		return record, image.Finish(s.image, root)
	}
	dir, err = mgr.copies.acquire(ctx, fmt.Sprintf("image-%x", d[:]), layers, unpack)
	// The next attempt waits for a new import if the content is lost.
	if errors.Is(err, checkpoint.ErrNoSpace) || isPermanentFetchError(err) {
		err = starterror.Wrap(starterror.Node, false, err)
	}
	return dir, err
}
