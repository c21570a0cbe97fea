package web

import (
	"context"
	"io"
	"mime"
	"net/http"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"llmos/fsm/state"
	"llmos/proto/compat"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/api"
	"llmos/server/jobspec"
	"llmos/transport"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

// asDownload returns a handler that counts as one of the caller's streams. serve must return an error only before it writes.
func asDownload(serve func(*apiHandler, http.ResponseWriter, *http.Request) error) func(*apiHandler, http.ResponseWriter, *http.Request) {
	return func(ah *apiHandler, w http.ResponseWriter, r *http.Request) {
		who, _ := transport.PeerIdentity(r.Context())
		release, err := ah.streams.acquire(who.MemberID)
		if err == nil {
			defer release()
			err = serve(ah, w, r)
		}
		if err != nil {
			writeError(w, err)
		}
	}
}

// startDownload sets the headers of a file, and returns the writer for its data.
func startDownload(w http.ResponseWriter, version, filename, contentType string) io.Writer {
	w.Header().Set("ETag", `"`+version+`"`)
	w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": filename}))
	w.Header().Set("Content-Type", contentType)
	return deadlineWriter{w, http.NewResponseController(w)}
}

// serveJobOutput serves the file that rank 0 of a job published as an output artifact.
func (ah *apiHandler) serveJobOutput(w http.ResponseWriter, r *http.Request) error {
	ctx := rpcContext(r)
	version, queue, err := ah.findJobOutput(ctx, r.PathValue("job_id"), r.PathValue("artifact"))
	if err != nil {
		return err
	}
	ref := &pb.ArtifactRef{Name: version.Artifact, Version: version.Version}
	content, err := ah.openContent(ctx, version, &pb.ReadContentRequest{Artifact: ref, AsQueue: queue})
	if err != nil {
		return err
	}
	m := content.Manifest()
	if m.Entries[0].Dir {
		return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot download the directory %s as a single file", m.Name()).
			Hint("to download a directory, use llmos data pull")
	}
	w.Header().Set("Content-Length", strconv.FormatInt(m.TotalSize(), 10))
	out := startDownload(w, jobspec.FormatArtifact(ref), m.Name(), "application/octet-stream")
	_, _ = io.Copy(out, dirtree.OpenFile(content, 0)) // the client detects a short body
	return nil
}

// openContent opens the version that base names, with the caller's rights.
func (ah *apiHandler) openContent(ctx context.Context, v *pb.ArtifactVersion, base *pb.ReadContentRequest) (*clienttransfer.Remote, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	md.Delete(compat.ProtocolMetadataKey) // this server decodes the content, so the caller's release does not matter
	ctx = metadata.NewIncomingContext(ctx, md)
	read := func(ctx context.Context, manifest bool, chunks *pb.ContentRanges) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
			return ah.services.CallServerStream(ctx, pb.ClusterService_ReadContent_FullMethodName, func(m proto.Message) error {
				proto.Merge(m, base)
				proto.Merge(m, &pb.ReadContentRequest{Manifest: manifest, Chunks: chunks})
				return nil
			}, func(m proto.Message) error { return send(proto.CloneOf(m.(*pb.ContentPart))) })
		}), nil
	}
	return clienttransfer.OpenRemote(ctx, v.ManifestSha256, clienttransfer.Source{Read: read, FailsFast: true})
}

// findJobOutput returns the latest version of the artifact that rank 0 of the job published, and
// the queue to read it as. If artifact is empty, the job must have exactly one output.
func (ah *apiHandler) findJobOutput(ctx context.Context, name, artifact string) (*pb.ArtifactVersion, string, error) {
	view, err := ah.cluster().GetJob(ctx, &pb.GetJobRequest{JobId: name})
	if err != nil {
		return nil, "", err
	}
	job := view.GetJob()
	if artifact == "" {
		artifact = soleOutputName(job)
	}
	var newest *pb.ArtifactVersion
	if artifact == "" {
		return nil, "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s does not have exactly one output", job.GetId()).Hint("specify the artifact name in the path: /jobs/%s/outputs/NAME", job.GetId())
	}
	for v := range ah.waitForStateIndex(ctx, view.Index).ArtifactVersions(artifact) {
		if v.JobId == job.GetId() && v.Rank == 0 {
			newest = v
		}
	}
	if newest == nil {
		return nil, "", fault.New(pb.ErrorKind_ERROR_KIND_NOT_FOUND, "job %s has not published the artifact %s", job.GetId(), fault.Quoted(artifact)).
			Hint("outputs are published after the task succeeds; to see the job's status, run: llmos why %s", job.GetId())
	}
	return newest, state.JobQueue(job.GetSpec()), nil
}

// soleOutputName returns the name of the job's output artifact, or "" unless the job has exactly
// one output.
func soleOutputName(job *pb.Job) (name string) {
	for _, role := range job.GetSpec().GetRoles() {
		for _, out := range role.Outputs {
			if name != "" {
				return ""
			}
			name = state.OutputArtifactName(out, job.GetArrayIndex(), 0)
		}
	}
	return name
}

// waitForStateIndex waits up to callTimeout for the local state to reach index, and returns the
// latest local state.
func (ah *apiHandler) waitForStateIndex(ctx context.Context, index uint64) *state.State {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	st, _ := api.WaitForState(ctx, ah.src, func(st *state.State) bool { return st.Index() >= index })
	return st
}

// deadlineWriter extends the write deadline before each write, so a response of any length succeeds
// while the client keeps reading.
type deadlineWriter struct {
	w          io.Writer
	controller *http.ResponseController
}

func (w deadlineWriter) Write(data []byte) (int, error) {
	_ = w.controller.SetWriteDeadline(time.Now().Add(writeTimeout))
	return w.w.Write(data)
}
