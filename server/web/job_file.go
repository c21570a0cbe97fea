package web

import (
	"context"
	"mime"
	"net/http"

	"google.golang.org/protobuf/proto"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// hiddenEnvComment starts a job file that lacks the job's environment variables.
const hiddenEnvComment = "# The job's environment variables are omitted. Only its owner and operators can see them.\n"

// serveJobFile serves a job's spec as a job file.
func (ah *apiHandler) serveJobFile(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(rpcContext(r), callTimeout)
	defer cancel()
	found, err := ah.services.CallUnary(ctx, pb.ClusterService_GetJob_FullMethodName, func(m proto.Message) error {
		proto.Merge(m, &pb.GetJobRequest{JobId: r.PathValue("job_id")})
		return nil
	})
	if err != nil {
		writeError(w, err)
		return
	}
	view := found.(*pb.JobView)
	name, text, err := jobspec.Format(view.GetJob().GetSpec())
	if err != nil {
		writeError(w, err)
		return
	}
	if view.EnvHidden {
		text = append([]byte(hiddenEnvComment), text...)
	}
	w.Header().Set("Content-Type", contentTypeYAML)
	w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name}))
	_, _ = w.Write(text) // fails only if the client has disconnected
}
