package api

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// startHubWithOneFile serves a repository that lists the checksum of text. The hub sends the file
// only if hasFile is true.
func startHubWithOneFile(t *testing.T, text string, hasFile bool) (endpoint string) {
	hub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case strings.Contains(r.URL.Path, "/revision/"):
			fmt.Fprintf(w, `{"sha": "%040d"}`, 1)
		case strings.Contains(r.URL.Path, "/tree/"):
			fmt.Fprintf(w, `[{"type": "file", "path": "weights", "size": %d, "lfs": {"oid": "%x"}}]`, len(text), sha256.Sum256([]byte(text)))
		case hasFile:
			fmt.Fprint(w, text)
		default:
			w.WriteHeader(http.StatusGone)
		}
	}))
	t.Cleanup(hub.Close)
	return hub.URL
}

func TestListedChecksumDoesNotGrantAccessToOtherTeamsImport(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	importModel := func(user, queue, endpoint string) (digest []byte, err error) {
		req := &pb.FetchContentRequest{NodeId: "n-2", Url: "hf://org/model", HubEndpoint: endpoint, AsQueue: queue, Uploader: &pb.ContentUploader{ReadsAll: true}}
		stream, err := c.clusterClient(user).FetchContent(c.ctx, req)
		var last *pb.FetchProgress
		for err == nil && last.GetWhole() == nil {
			last, err = stream.Recv()
		}
		return last.GetManifestSha256(), err
	}
	digest, err := importModel("bea", "", startHubWithOneFile(t, "secret", true))
	c.mustSucceed(nil, err)
	c.mustSucceed(nil, c.publishArtifact("bea", "model", digest))

	listingOnly := startHubWithOneFile(t, "secret", false)
	for _, queue := range []string{"", "red", "blue"} {
		if _, err := importModel("rita", queue, listingOnly); err == nil || !strings.Contains(err.Error(), "410 Gone") {
			t.Errorf("another team's import as queue %q returned %v, want the hub's status 410", queue, err)
		}
	}
	c.mustSucceed(importModel("bea", "blue", listingOnly))
}
