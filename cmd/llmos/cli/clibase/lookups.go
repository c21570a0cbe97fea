package clibase

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"net"
	"net/url"
	"strings"

	pb "llmos/proto/llmos/v1"
)

// ResolveJobID resolves a job name to an ID, so that later calls refer to the same job even if a
// newer job takes the name.
func ResolveJobID(ctx context.Context, s *Session, c *ConnectionFlags, job string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: job})
	if err != nil {
		return "", s.DiagnoseError(err)
	}
	return view.GetJob().GetId(), nil
}

// IsLoopbackURL reports whether the host of a URL is localhost or a loopback address.
func IsLoopbackURL(text string) bool {
	u, err := url.Parse(text)
	return err == nil && (strings.EqualFold(u.Hostname(), "localhost") || net.ParseIP(u.Hostname()).IsLoopback())
}

// FetchNodeNames returns node names by ID. The map is empty if the request fails.
func FetchNodeNames(ctx context.Context, s *Session) map[string]string {
	names := map[string]string{}
	nodes, err := s.ListNodes(ctx, &pb.ListNodesRequest{Stale: true})
	if err != nil {
		return names
	}
	for _, n := range nodes.Nodes {
		names[n.GetNode().GetId()] = n.GetNode().GetName()
	}
	return names
}

const RequestIDBytes = 16 // random bytes, encoded as hex

// NewRequestID returns a random ID, with which the servers apply a repeated request only once.
func NewRequestID() string {
	b := make([]byte, RequestIDBytes)
	_, _ = rand.Read(b) // crypto/rand.Read never returns an error
	return hex.EncodeToString(b)
}

// CallerID returns the ID of the user as whom the session acts. A task acts as its job's owner.
func (a *App) CallerID(ctx context.Context, s *Session) (string, error) {
	if s.TaskSocket != "" {
		view, err := s.GetJob(ctx, &pb.GetJobRequest{JobId: a.Getenv("LLMOS_JOB_ID")})
		return view.GetJob().GetUser(), err
	}
	// A name lookup also returns the caller, and is cheaper than the list of all users.
	resp, err := pb.NewAccessServiceClient(s).ListPeople(ctx, &pb.ListPeopleRequest{NameIds: []string{""}})
	return resp.GetCaller(), err
}
