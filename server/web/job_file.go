package web

import (
	"context"
	"mime"
	"net/http"

	pb "llmos/proto/llmos/v1"
	"llmos/server/jobspec"
)

// hiddenEnvComment starts a job file that lacks the job's environment variables.
const hiddenEnvComment = "# The job's environment variables are omitted. Only its owner and operators can see them.\n"

// serveJobFile serves a job's spec as a job file.
func (ah *apiHandler) serveJobFile(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(rpcContext(r), callTimeout)
	defer cancel()
	view, err := ah.cluster().GetJob(ctx, &pb.GetJobRequest{JobId: r.PathValue("job_id")})
	if err != nil {
		writeError(w, err)
		return
	}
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
