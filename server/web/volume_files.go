package web

import (
	"cmp"
	"context"
	"mime"
	"net/http"
	"strconv"

	"google.golang.org/protobuf/proto"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
	"llmos/proto/volumes"
	"llmos/transport"
	"llmos/transport/dirtree"
)

// serveVolumeFiles serves a stored version of a volume as a tar archive.
func (ah *apiHandler) serveVolumeFiles(w http.ResponseWriter, r *http.Request) {
	who, _ := transport.PeerIdentity(r.Context())
	release, err := ah.streams.acquire(who.MemberID)
	if err != nil {
		writeError(w, err)
		return
	}
	defer release()
	ctx, cancel := context.WithCancel(rpcContext(r))
	defer cancel()
	name, version, tree, err := ah.openVolume(ctx, r)
	if err != nil {
		writeError(w, err)
		return
	}
	w.Header().Set("ETag", `"`+name+"@"+strconv.FormatUint(version, 10)+`"`)
	w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name + ".tar"}))
	w.Header().Set("Content-Type", "application/x-tar")
	tree = tree.SubDir(taskconventions.VolumeDataDir)
	tree.Name = name
	if tree.WriteTar(deadlineWriter{w, http.NewResponseController(w)}) != nil {
		panic(http.ErrAbortHandler) // the length is unknown, so only a broken connection shows the failure
	}
}

// openVolume returns the name of the volume that r selects, and the number and the files of the version.
func (ah *apiHandler) openVolume(ctx context.Context, r *http.Request) (name string, number uint64, tree *dirtree.Tree, err error) {
	number, err = strconv.ParseUint(cmp.Or(r.URL.Query().Get("version"), "0"), 10, 64)
	if err != nil {
		return "", 0, nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the version must be a number").At("version", 0)
	}
	found, err := ah.services.CallUnary(ctx, pb.ClusterService_ListVolumes_FullMethodName, func(m proto.Message) error {
		proto.Merge(m, &pb.ListVolumesRequest{Name: r.PathValue("name"), Queue: r.URL.Query().Get("queue")})
		return nil
	})
	if err != nil {
		return "", 0, nil, err
	}
	list := found.(*pb.ListVolumesResponse)
	view := list.Volumes[0]
	name = view.Volume.Definition.Name
	version, err := volumes.SelectVersion(view, number)
	if err != nil || version == nil {
		return name, 0, &dirtree.Tree{}, err
	}
	ref := &pb.ArtifactRef{Name: version.Artifact, Version: version.Version}
	content, err := ah.openContent(ctx, version, &pb.ReadContentRequest{Artifact: ref, Index: list.Index})
	if err == nil {
		tree, err = dirtree.ReadVolume(content)
	}
	return name, version.Version, tree, err
}
