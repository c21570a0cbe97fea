package api

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport"
	"llmos/transport/clienttransfer"
)

func (a *contentAgent) ReadContent(req *pb.ReadContentRequest, stream grpc.ServerStreamingServer[pb.ContentPart]) error {
	return a.service.ReadContent(req, stream)
}

func (t *teamCluster) requestPullOffer(user, artifact string) (*pb.DirectOffer, error) {
	stream, err := t.clusterClient(user).ReadContent(t.ctx, &pb.ReadContentRequest{Artifact: &pb.ArtifactRef{Name: artifact}, Direct: true})
	t.mustSucceed(nil, err)
	part, err := stream.Recv()
	return part.GetOffer(), err
}

func (t *teamCluster) requestPushOffer(user string) *pb.DirectOffer {
	path := filepath.Join(t.t.TempDir(), "large")
	t.mustSucceed(nil, os.WriteFile(path, []byte(strings.Repeat("abc", 6<<20)), 0o644))
	list, err := clienttransfer.ListPush(t.ctx, path, "large", nil)
	t.mustSucceed(nil, err)
	files, err := list.Hash(t.ctx, nil)
	t.mustSucceed(nil, err)
	digest := files.Manifest().Digest()
	manifest := files.Manifest().Encode()
	stream, err := t.clusterClient(user).SendContent(t.ctx)
	t.mustSucceed(nil, err)
	start := &pb.SendContentStart{NodeId: "n-2", ManifestSha256: digest[:], ManifestBytes: int64(len(manifest)), Direct: true}
	t.mustSucceed(nil, stream.Send(&pb.SendContentInput{Input: &pb.SendContentInput_Start{Start: start}}))
	t.mustSucceed(stream.Recv())
	t.mustSucceed(nil, stream.Send(&pb.SendContentInput{Input: &pb.SendContentInput_Manifest{Manifest: manifest}}))
	out, err := stream.Recv()
	t.mustSucceed(nil, err)
	return out.GetOffer()
}

func TestDirectConnectionsNeedAccessAndEndOnRevocation(t *testing.T) {
	c := newTeamCluster(t)
	c.startContentAgent()
	c.pushModel("bea", "secret", "ab", 200)
	_, err := c.requestPullOffer("rita", "secret")
	c.wantError(err, pb.ErrorKind_ERROR_KIND_NOT_FOUND, "secret")

	pull, err := c.requestPullOffer("bea", "secret")
	c.mustSucceed(nil, err)
	creds := c.issueCredentials(roleUser, "u-bea")
	conns := map[*pb.DirectOffer]*transport.BulkConn{}
	for _, offer := range []*pb.DirectOffer{pull, c.requestPushOffer("bea")} {
		conn, err := transport.DialDirect(c.ctx, offer.GetAddr(), creds, offer.GetNodeId(), offer.GetToken())
		c.mustSucceed(nil, err)
		defer conn.Close()
		conns[offer] = conn
	}
	c.mustApply(newAccessCommand(&pb.ChangeAccess{Change: &pb.ChangeAccess_Revoke{Revoke: "bea"}}))
	for offer, conn := range conns {
		c.mustSucceed(nil, conn.SetReadDeadline(time.Now().Add(wait.Timeout)))
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
			t.Errorf("Read() after the revocation returned %v, want EOF", err)
		}
		_, err := transport.DialDirect(c.ctx, offer.Addr, creds, offer.NodeId, offer.Token)
		c.wantError(err, pb.ErrorKind_ERROR_KIND_DENIED, "the transfer has ended or accepts no more connections")
	}
}
