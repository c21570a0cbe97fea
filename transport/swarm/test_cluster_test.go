package swarm_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"os"
	"sync"
	"testing"
	"time"

	"encoding/binary"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const (
	testClusterID = "c-0123456789ab"
	serverRole    = pb.MemberRole_MEMBER_ROLE_SERVER
	agentRole     = pb.MemberRole_MEMBER_ROLE_AGENT
	// fetchTimeout limits every fetch that should succeed.
	fetchTimeout = time.Minute
)

var contentKey = []byte("0123456789abcdef")

// testCluster is a test cluster whose nodes transfer content to each other over loopback. It
// provides the CA, and signs tickets as a server would.
type testCluster struct {
	testing.TB
	authority *keyring.CA
	server    *transport.Credentials
	key       []byte // encryption key for all content
}

func newTestCluster(t testing.TB) *testCluster {
	t.Helper()
	authority, err := keyring.NewCA(testClusterID, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &testCluster{TB: t, authority: authority, key: contentKey}
	r.server = r.newCredentials(serverRole, "s-1")
	return r
}

func (r *testCluster) newCredentials(role pb.MemberRole, id string) *transport.Credentials {
	r.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		r.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		r.Fatal(err)
	}
	der, err := r.authority.IssueCertificate(csr, transport.Identity{ClusterID: testClusterID, Role: role, MemberID: id}, []string{"127.0.0.1"}, time.Hour, time.Now())
	if err != nil {
		r.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, key, r.authority.CertificateDER())
	if err != nil {
		r.Fatal(err)
	}
	return creds
}

// signTicket returns a signed ticket that allows the node reader to fetch the content d, optionally
// as a delta from bases.
func (r *testCluster) signTicket(d chunk.Digest, reader string, bases ...chunk.Digest) *pb.SignedTicket {
	r.Helper()
	t := &pb.Ticket{ClusterId: testClusterID, ContentSha256: d[:], Role: agentRole, ReaderId: reader, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(), Key: r.key}
	for _, b := range bases {
		t.BasesSha256 = append(t.BasesSha256, b[:])
	}
	signed, err := swarm.SignTicket(r.server, t)
	if err != nil {
		r.Fatal(err)
	}
	return signed
}

// testNode is one node of a testCluster, with its own port, store and Swarm.
type testNode struct {
	*swarm.Swarm
	cluster *testCluster
	id      string
	addr    string
	store   *chunk.Store
	dir     string
	stop    func()
	broken  chan chunk.Digest
}

func (r *testCluster) startNode(id string, change ...func(*swarm.Config)) *testNode {
	r.Helper()
	return r.startNodeInDir(id, r.TempDir(), change...)
}

func (r *testCluster) startNodeInDir(id, dir string, change ...func(*swarm.Config)) *testNode {
	r.Helper()
	store, err := chunk.OpenStore(dir, chunk.Limits{})
	if err != nil {
		r.Fatal(err)
	}
	n := &testNode{cluster: r, id: id, store: store, dir: dir, broken: make(chan chunk.Digest, 64)}
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	if testing.Verbose() {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", id)
	}
	creds := r.newCredentials(agentRole, id)
	cfg := swarm.Config{Creds: creds, Store: store, Log: log, OnCorrupt: func(d chunk.Digest, _ error) {
		select {
		case n.broken <- d:
		default:
		}
	}}
	for _, f := range change {
		f(&cfg)
	}
	n.Swarm = swarm.New(cfg)
	port, err := transport.Listen("127.0.0.1:0", creds, log)
	if err != nil {
		r.Fatal(err)
	}
	n.addr = port.Addr().String()
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 2)
	l := port.Listener(transport.ProtoBulk)
	go func() { served <- port.Serve() }()
	go func() { served <- n.Serve(ctx, l) }()
	// A test can stop the node from another goroutine. The cleanup then waits for that call.
	n.stop = sync.OnceFunc(func() {
		cancel()
		_ = port.Close()
		for range 2 {
			if err := <-served; err != nil {
				r.Errorf("serving node %s failed: %v", id, err)
			}
		}
	})
	r.Cleanup(n.stop)
	return n
}

func (n *testNode) asSource() swarm.Source { return swarm.Source{NodeID: n.id, Addr: n.addr} }

func sourcesOf(nodes ...*testNode) (out []swarm.Source) {
	for _, n := range nodes {
		out = append(out, n.asSource())
	}
	return out
}

// addContent stores the files in the node's store as content with the given name.
func (n *testNode) addContent(name string, files map[string][]byte) *chunk.Manifest {
	n.cluster.Helper()
	src := chunk.TreeSource{Name: name, OwnerUID: -1}
	for path, data := range files {
		data = append([]byte{}, data...) // AddTree takes nil for a file on disk
		src.Files = append(src.Files, chunk.TreeFile{Path: path, Mode: 0o644, Size: int64(len(data)), Data: data})
	}
	m, err := n.store.AddTree(context.Background(), src)
	if err != nil {
		n.cluster.Fatal(err)
	}
	return m
}

// fetchFrom fetches content from the given nodes at foreground priority.
func (n *testNode) fetchFrom(d chunk.Digest, from ...*testNode) error {
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	return n.Fetch(ctx, swarm.FetchRequest{Ticket: n.cluster.signTicket(d, n.id), Sources: sourcesOf(from...)})
}

// checkHasContent fails the test unless the node has the complete content and every byte matches
// the manifest.
func (n *testNode) checkHasContent(m *chunk.Manifest) {
	n.cluster.Helper()
	if !n.store.Has(m.Digest()) {
		n.cluster.Fatalf("node %s lacks content %s, want it complete in the store", n.id, m.Digest())
	}
	c, err := n.store.Open(m.Digest())
	if err != nil {
		n.cluster.Fatal(err)
	}
	defer c.Close()
	for i := range m.NumChunks() {
		if _, err := c.ReadChunk(i, nil); err != nil {
			n.cluster.Fatalf("ReadChunk() on node %s failed: %v", n.id, err)
		}
	}
}

// randomWeights returns bf16 values that are distributed like the weights of a trained layer.
func randomWeights(bytes int, seed uint64) []byte {
	random := rand.New(rand.NewPCG(seed, 1))
	out := make([]byte, bytes)
	for i := 0; i+2 <= bytes; i += 2 {
		binary.LittleEndian.PutUint16(out[i:], uint16(math.Float32bits(float32(random.NormFloat64()*0.02))>>16))
	}
	return out
}

// safetensorsFile returns a safetensors file that contains data as a single bf16 tensor.
func safetensorsFile(data []byte) []byte {
	head := fmt.Appendf(nil, `{"w":{"dtype":"BF16","shape":[%d],"data_offsets":[0,%d]}}`, len(data)/2, len(data))
	head = append(head, bytes.Repeat([]byte(" "), (8-len(head)%8)%8)...)
	return append(append(binary.LittleEndian.AppendUint64(nil, uint64(len(head))), head...), data...)
}

func randomBytes(n int, seed uint64) []byte {
	random := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	out := make([]byte, n)
	_, _ = random.Read(out)
	return out
}
