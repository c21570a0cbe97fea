package web

import (
	"cmp"
	"fmt"
	"net/http"
	"strconv"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/volumes"
	"llmos/transport/dirtree"
)

// serveVolumeFiles serves a stored version of a volume as a tar archive.
func (ah *apiHandler) serveVolumeFiles(w http.ResponseWriter, r *http.Request) error {
	number, err := strconv.ParseUint(cmp.Or(r.URL.Query().Get("version"), "0"), 10, 64)
	if err != nil {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the version must be a number").At("version", 0)
	}
	ctx := rpcContext(r)
	list, err := ah.cluster().ListVolumes(ctx, &pb.ListVolumesRequest{Name: r.PathValue("name"), Queue: r.URL.Query().Get("queue")})
	if err != nil {
		return err
	}
	version, err := volumes.SelectVersion(list.Volumes[0], number)
	if err != nil {
		return err
	}
	tree := &dirtree.Tree{}
	if version != nil {
		ref := &pb.ArtifactRef{Name: version.Artifact, Version: version.Version}
		content, err := ah.openContent(ctx, version, &pb.ReadContentRequest{Artifact: ref, Index: list.Index})
		if err == nil {
			tree, err = dirtree.ReadVolume(content)
		}
		if err != nil {
			return err
		}
	}
	tree = tree.SubDir(taskconventions.VolumeDataDir)
	tree.Name = list.Volumes[0].Volume.Definition.Name
	out := startDownload(w, fmt.Sprintf("%s@%d", tree.Name, version.GetVersion()), tree.Name+".tar", "application/x-tar")
	if tree.WriteTar(out) != nil {
		panic(http.ErrAbortHandler) // the length is unknown, so only a broken connection shows the failure
	}
	return nil
}
