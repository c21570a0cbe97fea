package web

import (
	"net/http"
	"slices"
	"strings"
)

// customRoutes are the GET routes whose response is not the JSON form of an RPC's response.
var customRoutes = []struct {
	path    string
	serve   func(*apiHandler, http.ResponseWriter, *http.Request)
	summary string
}{
	{"/v1/jobs/{job_id}/file", (*apiHandler).serveJobFile, "Returns a job's spec as a job file."},
	{"/v1/jobs/{job_id}/outputs/{artifact...}", asDownload((*apiHandler).serveJobOutput), "Downloads a job's output file."},
	{"/v1/jobs/{job_id}/ranks/{rank}:exec", (*apiHandler).serveExec, "Runs a command in a task over a WebSocket."},
	{"/v1/usage:csv", (*apiHandler).serveUsageCSV, "Returns a usage report as CSV."},
	{"/v1/volumes/{name}/files", asDownload((*apiHandler).serveVolumeFiles),
		"Downloads a volume as a tar archive. The parameters queue and version are optional."},
	{"/v1/users:names", (*apiHandler).serveUserNames, "Returns the caller's user ID, and the names of the users in the repeated parameter name_ids."},
}

// Endpoint describes a route for the manual.
type Endpoint struct {
	Method  string
	Path    string // relative to /api
	Summary string // one sentence
}

// Endpoints returns all routes under /api/v1, sorted by path.
func Endpoints() []Endpoint {
	var all []Endpoint
	for _, r := range buildRouteTable() {
		all = append(all, Endpoint{r.method, strings.TrimPrefix(r.path, apiPrefix), r.summary()})
	}
	for _, r := range customRoutes {
		all = append(all, Endpoint{http.MethodGet, r.path, r.summary})
	}
	slices.SortStableFunc(all, func(a, b Endpoint) int { return strings.Compare(a.Path, b.Path) })
	return all
}

// summary returns the first sentence of the RPC's comment, without the RPC's name.
func (r *route) summary() string {
	text := strings.TrimPrefix(protoComment(r.rpc), string(r.rpc.Name())+" ")
	text, _, _ = strings.Cut(text, ". ")
	text = strings.TrimSuffix(text, ".") + "."
	return strings.ToUpper(text[:1]) + text[1:]
}
