package clienttransfer_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/clienttransfer"
	"llmos/transport/dirtree"
)

const directModelMiB = 24

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// directNode is a fakeAgent with a port for direct connections. Its methods also do the server's part.
type directNode struct {
	*fakeAgent
	api  pb.AgentServiceClient
	addr string
	user *transport.Credentials
}

func startDirectNode(t *testing.T) *directNode {
	const cluster = "c-0123456789ab"
	ca := must(keyring.NewCA(cluster, time.Now()))
	issue := func(role pb.MemberRole, id string) *transport.Credentials {
		key := must(transport.GenerateKey())
		who := transport.Identity{ClusterID: cluster, Role: role, MemberID: id}
		der := must(ca.IssueCertificate(must(transport.NewCSR(key)), who, nil, time.Hour, time.Now()))
		return must(transport.NewCredentials(der, key, ca.CertificateDER()))
	}
	agent, api := startFakeAgent(t)
	port := must(transport.Listen("127.0.0.1:0", issue(pb.MemberRole_MEMBER_ROLE_AGENT, "n-1"), slog.New(slog.DiscardHandler)))
	t.Cleanup(func() { port.Close() })
	go agent.direct.Serve(port.Listener(transport.ProtoDirect))
	go port.Serve()
	return &directNode{agent, api, port.Addr().String(), issue(pb.MemberRole_MEMBER_ROLE_USER, "u-jane")}
}

func (n *directNode) address(offer *pb.DirectOffer) {
	if offer != nil {
		offer.NodeId = "n-1"
		offer.Addr = n.addr
	}
}

type addressedUpload struct {
	grpc.BidiStreamingClient[pb.SendContentInput, pb.SendContentOutput]
	node *directNode
}

func (u addressedUpload) Recv() (*pb.SendContentOutput, error) {
	out, err := u.BidiStreamingClient.Recv()
	u.node.address(out.GetOffer())
	return out, err
}

func (n *directNode) push(ctx context.Context, files *chunk.LocalFiles) (last clienttransfer.Progress, err error) {
	stream := addressedUpload{must(n.api.SendContent(ctx)), n}
	_, err = clienttransfer.SendContent(ctx, stream, "n-1", files, n.user, func(p clienttransfer.Progress) { last = p })
	return last, err
}

func (n *directNode) openOffer(ctx context.Context, d chunk.Digest) grpc.ServerStreamingClient[pb.ContentPart] {
	return clienttransfer.NewStream(ctx, func(send func(*pb.ContentPart) error) error {
		return n.direct.OfferContent(ctx, n.store, &pb.ReadContentRequest{ManifestSha256: d[:]}, func(part *pb.ContentPart) error {
			n.address(part.GetOffer())
			return send(part)
		})
	})
}

// checkPull pulls d to dest/model and verifies the files.
func (n *directNode) checkPull(t *testing.T, d chunk.Digest, dest string) {
	t.Helper()
	source := clienttransfer.Source{Read: readFrom(n.api, d), Creds: n.user}
	source.Offer = func(ctx context.Context) (grpc.ServerStreamingClient[pb.ContentPart], error) {
		return n.openOffer(ctx, d), nil
	}
	tree := must(dirtree.Read(must(clienttransfer.OpenRemote(t.Context(), d[:], source))))
	err := clienttransfer.Pull(t.Context(), tree, filepath.Join(dest, "model"), clienttransfer.PullOptions{})
	if err != nil {
		t.Fatalf("Pull() returned %v, want success", err)
	}
	if got, want := dirtree.FilesSum(hashModelFiles(t, dest).Manifest()), dirtree.FilesSum(must(n.store.Manifest(d))); got != want {
		t.Errorf("the pulled files have the sum %s, want %s", got, want)
	}
}

// faultyNetwork is a client's network. Its connections appear to lead to another host.
type faultyNetwork struct {
	transport.Network
	beforeDial func(ctx context.Context) error
	onData     func(c net.Conn, data []byte) // called for large reads and writes after the first 2 MiB
	bytes      atomic.Int64
}

func (n *faultyNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if n.beforeDial != nil {
		return nil, n.beforeDial(ctx)
	}
	c, err := new(net.Dialer).DialContext(ctx, network, addr)
	return faultyConn{c, n}, err
}

type faultyConn struct {
	net.Conn
	network *faultyNetwork
}

func (faultyConn) LocalAddr() net.Addr { return &net.TCPAddr{} }

func (c faultyConn) pass(data []byte) {
	total := c.network.bytes.Add(int64(len(data)))
	if c.network.onData != nil && total > 2<<20 && len(data) > 16<<10 {
		c.network.onData(c, data)
	}
}

func (c faultyConn) Write(data []byte) (int, error) {
	c.pass(data)
	return c.Conn.Write(data)
}

func (c faultyConn) Read(data []byte) (int, error) {
	n, err := c.Conn.Read(data)
	c.pass(data[:n])
	return n, err
}

func TestTransfersSurviveFaultsOfDirectConnections(t *testing.T) {
	_, files := createModelFiles(t, directModelMiB)
	d := files.Manifest().Digest()
	for name, network := range map[string]*faultyNetwork{
		"healthy":  {},
		"rejected": {beforeDial: func(context.Context) error { return errBroken }},
		"dropped": {beforeDial: func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		}},
		"cut":     {onData: func(c net.Conn, _ []byte) { c.Close() }},
		"damaged": {onData: func(_ net.Conn, data []byte) { data[len(data)/2] ^= 1 }},
	} {
		t.Run(name, func(t *testing.T) {
			n := startDirectNode(t)
			n.user.SetNetwork(network)
			last, err := n.push(t.Context(), files)
			if err != nil || last.Bytes != last.Total {
				t.Fatalf("SendContent() returned %v with the progress %+v, want each byte counted once", err, last)
			}
			network.bytes.Store(0)
			dest := t.TempDir()
			n.checkPull(t, d, dest)
			// An update fetches only some chunks.
			for _, layer := range must(filepath.Glob(filepath.Join(dest, "model", "layer-0[1-7]"))) {
				if err := os.RemoveAll(layer); err != nil {
					t.Fatal(err)
				}
			}
			n.checkPull(t, d, dest)
		})
	}
}

func TestDirectPushDetectsChangedFile(t *testing.T) {
	dir, files := createModelFiles(t, directModelMiB)
	writeTestFile(t, filepath.Join(dir, "model", "layer-07", "23"), make([]byte, 1<<20))
	if _, err := startDirectNode(t).push(t.Context(), files); !errors.Is(err, chunk.ErrSourceChanged) {
		t.Errorf("SendContent() returned %v, want ErrSourceChanged", err)
	}
}

func TestOfferAdmitsOnlyItsOwnConnections(t *testing.T) {
	_, files := createModelFiles(t, 1)
	n := startDirectNode(t)
	must(n.push(t.Context(), files))
	offer := must(n.openOffer(t.Context(), files.Manifest().Digest()).Recv()).GetOffer()
	checkDenied := func(what string, token []byte) {
		_, err := transport.DialDirect(t.Context(), n.addr, n.user, "n-1", token)
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_DENIED {
			t.Errorf("DialDirect() %s returned %v, want a denial", what, err)
		}
	}
	checkDenied("without a token", nil)
	checkDenied("with a wrong token", offer.Token[1:])
	for range offer.Connections {
		defer must(transport.DialDirect(t.Context(), n.addr, n.user, "n-1", offer.Token)).Close()
	}
	checkDenied("beyond the offer's limit", offer.Token)
}
