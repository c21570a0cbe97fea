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
	"path/filepath"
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
	cluster = "c-0123456789ab"
	server  = pb.MemberRole_MEMBER_ROLE_SERVER
	agent   = pb.MemberRole_MEMBER_ROLE_AGENT
	// patience is the timeout for every wait for something that should happen soon.
	patience = time.Minute
)

var contentKey = []byte("0123456789abcdef")

// rig is a test cluster whose nodes transfer content to each other over loopback. The rig provides
// the CA, and signs tickets as a server would.
type rig struct {
	testing.TB
	authority *keyring.CA
	server    *transport.Credentials
	key       []byte // encryption key for all content
}

func newRig(t testing.TB) *rig {
	t.Helper()
	authority, err := keyring.NewCA(cluster, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	r := &rig{TB: t, authority: authority, key: contentKey}
	r.server = r.credentials(server, "s-1")
	return r
}

func (r *rig) credentials(role pb.MemberRole, id string) *transport.Credentials {
	r.Helper()
	key, err := transport.GenerateKey()
	if err != nil {
		r.Fatal(err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		r.Fatal(err)
	}
	der, err := r.authority.IssueCertificate(csr, transport.Identity{ClusterID: cluster, Role: role, MemberID: id}, []string{"127.0.0.1"}, time.Hour, time.Now())
	if err != nil {
		r.Fatal(err)
	}
	creds, err := transport.NewCredentials(der, key, r.authority.CertificateDER())
	if err != nil {
		r.Fatal(err)
	}
	return creds
}

// ticket returns a signed ticket that allows the node reader to fetch the content d, optionally as
// a delta from bases.
func (r *rig) ticket(d chunk.Digest, reader string, bases ...chunk.Digest) *pb.SignedTicket {
	r.Helper()
	t := &pb.Ticket{ClusterId: cluster, ContentSha256: d[:], Role: agent, ReaderId: reader, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(), Key: r.key}
	for _, b := range bases {
		t.BasesSha256 = append(t.BasesSha256, b[:])
	}
	signed, err := swarm.SignTicket(r.server, t)
	if err != nil {
		r.Fatal(err)
	}
	return signed
}

// node is one node of a rig, with its own port, store and Swarm.
type node struct {
	*swarm.Swarm
	rig    *rig
	id     string
	addr   string
	store  *chunk.Store
	dir    string
	stop   func()
	broken chan chunk.Digest
}

func (r *rig) node(id string, change ...func(*swarm.Config)) *node {
	r.Helper()
	return r.nodeAt(id, r.TempDir(), change...)
}

func (r *rig) nodeAt(id, dir string, change ...func(*swarm.Config)) *node {
	r.Helper()
	store, err := chunk.OpenStore(dir, chunk.Limits{})
	if err != nil {
		r.Fatal(err)
	}
	n := &node{rig: r, id: id, store: store, dir: dir, broken: make(chan chunk.Digest, 64)}
	log := slog.New(slog.NewTextHandler(io.Discard, nil))
	if testing.Verbose() {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("node", id)
	}
	creds := r.credentials(agent, id)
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
	stopped := false
	n.stop = func() {
		if stopped {
			return
		}
		stopped = true
		cancel()
		_ = port.Close()
		for range 2 {
			if err := <-served; err != nil {
				r.Errorf("node %s: %v", id, err)
			}
		}
	}
	r.Cleanup(n.stop)
	return n
}

func (n *node) source() swarm.Source { return swarm.Source{NodeID: n.id, Addr: n.addr} }

func sources(nodes ...*node) (out []swarm.Source) {
	for _, n := range nodes {
		out = append(out, n.source())
	}
	return out
}

// add stores the files in the node's store as content with the given name.
func (n *node) add(name string, files map[string][]byte) *chunk.Manifest {
	n.rig.Helper()
	dir := n.rig.TempDir()
	for path, data := range files {
		at := filepath.Join(dir, name, path)
		if err := os.MkdirAll(filepath.Dir(at), 0o755); err != nil {
			n.rig.Fatal(err)
		}
		if err := os.WriteFile(at, data, 0o644); err != nil {
			n.rig.Fatal(err)
		}
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		n.rig.Fatal(err)
	}
	defer root.Close()
	m, err := n.store.Add(context.Background(), chunk.Source{Root: root, Path: name, OwnerUID: -1})
	if err != nil {
		n.rig.Fatal(err)
	}
	return m
}

// fetch fetches content from the given nodes at foreground priority.
func (n *node) fetch(d chunk.Digest, from ...*node) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return n.Fetch(ctx, swarm.FetchRequest{Ticket: n.rig.ticket(d, n.id), Sources: sources(from...)})
}

// holds fails the test unless the node has the complete content and every byte matches the
// manifest.
func (n *node) holds(m *chunk.Manifest) {
	n.rig.Helper()
	if !n.store.Has(m.Digest()) {
		n.rig.Fatalf("node %s does not hold %s", n.id, m.Digest())
	}
	c, err := n.store.Open(m.Digest())
	if err != nil {
		n.rig.Fatal(err)
	}
	defer c.Close()
	for i := range m.NumChunks() {
		if _, err := c.ReadChunk(i, nil); err != nil {
			n.rig.Fatalf("node %s: %v", n.id, err)
		}
	}
}

// weights returns bf16 values that are distributed like the weights of a trained layer.
func weights(bytes int, seed uint64) []byte {
	random := rand.New(rand.NewPCG(seed, 1))
	out := make([]byte, bytes)
	for i := 0; i+2 <= bytes; i += 2 {
		binary.LittleEndian.PutUint16(out[i:], uint16(math.Float32bits(float32(random.NormFloat64()*0.02))>>16))
	}
	return out
}

// safetensors returns a safetensors file that contains data as a single bf16 tensor.
func safetensors(data []byte) []byte {
	head := fmt.Appendf(nil, `{"w":{"dtype":"BF16","shape":[%d],"data_offsets":[0,%d]}}`, len(data)/2, len(data))
	head = append(head, bytes.Repeat([]byte(" "), (8-len(head)%8)%8)...)
	return append(append(binary.LittleEndian.AppendUint64(nil, uint64(len(head))), head...), data...)
}

func noise(n int, seed uint64) []byte {
	random := rand.NewChaCha8([32]byte{byte(seed), byte(seed >> 8)})
	out := make([]byte, n)
	_, _ = random.Read(out)
	return out
}
