package web

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"unicode/utf8"

	pb "llmos/proto/llmos/v1"
)

// serveUserNames serves the names of the users in the name_ids parameter, and the caller's user ID.
func (ah *apiHandler) serveUserNames(w http.ResponseWriter, r *http.Request) {
	ids := r.URL.Query()["name_ids"]
	if len(ids) == 0 || slices.ContainsFunc(ids, func(id string) bool { return !utf8.ValidString(id) }) {
		writeError(w, invalidf("a user ID is missing or is not valid UTF-8").Hint("add the parameter once for each user, as in ?name_ids=ID&name_ids=ID").At("name_ids", 0))
		return
	}
	ctx, cancel := context.WithTimeout(rpcContext(r), callTimeout)
	defer cancel()
	resp, err := pb.NewAccessServiceClient(ah.services).ListPeople(ctx, &pb.ListPeopleRequest{NameIds: ids})
	if err != nil {
		writeError(w, err)
		return
	}
	if resp.Names == nil {
		resp.Names = map[string]string{}
	}
	body, _ := json.Marshal(map[string]any{"caller": resp.Caller, "names": resp.Names}) // cannot fail for strings
	writeJSON(w, http.StatusOK, body)
}
