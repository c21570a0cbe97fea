package main

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/keyring"
	"llmos/transport"
	"llmos/transport/chunk"
	"llmos/transport/dirtree"
	"llmos/transport/swarm"
)

// The llmos endpoints run the same code as an agent: a chunk store and a swarm behind a mutual TLS
// port. The "llmos" method encrypts the content. The "llmos_open" method protects the content only
// with checksums, as on a trusted network.
const (
	benchCluster = "c-0123456789ab"
	caFile       = "authority" // CA key and certificate, stored next to the test files so that any benchmark process can issue certificates
	nobodyID     = 65534       // UID and GID of the receiving task, which cannot write the files, so staging links them
)

var contentKeys = map[string][]byte{"llmos": []byte("0123456789abcdef"), "llmos_open": nil}

func llmosMethods() []transferMethod {
	return []transferMethod{llmosMethod("llmos"), llmosMethod("llmos_open")}
}

func llmosMethod(kind string) transferMethod {
	return transferMethod{name: kind,
		serve: func(l *testbed, source int, file string) (func(), error) {
			if err := l.ensureCA(); err != nil {
				return nil, err
			}
			return startServer(hostCommand(source, selfPath, "peer", "serve", kind, fmt.Sprintf("%s:%d", hostIP(source), peerPort), file))
		},
		fetch: func(ctx context.Context, _ *testbed, source, receiver int, file, into string) (float64, error) {
			return runSelfTimed(ctx, hostCommand(receiver, selfPath, "peer", "fetch", kind, fmt.Sprintf("%s:%d", hostIP(source), peerPort), into+"/"+filepath.Base(file)))
		}}
}

// ensureCA creates the cluster's certificate authority unless the CA file already exists.
func (ts *testbed) ensureCA() error {
	path := ts.path(caFile)
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	authority, err := keyring.NewCA(benchCluster, time.Now())
	if err != nil {
		return err
	}
	key, err := authority.KeyDER()
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(hex.EncodeToString(key)+" "+hex.EncodeToString(authority.CertificateDER())), 0o600)
}

// endpoint is one side of an llmos transfer. An endpoint also holds the CA, in order to issue
// certificates.
type endpoint struct {
	ca    *keyring.CA
	creds *transport.Credentials
	store *chunk.Store
	swarm *swarm.Swarm
}

func newEndpoint(authorityPath, storeDir, id string) (*endpoint, error) {
	text, err := os.ReadFile(authorityPath)
	if err != nil {
		return nil, err
	}
	keyText, certText, _ := strings.Cut(string(text), " ")
	key, keyErr := hex.DecodeString(keyText)
	cert, certErr := hex.DecodeString(certText)
	if err := errors.Join(keyErr, certErr); err != nil {
		return nil, err
	}
	m := &endpoint{}
	if m.ca, err = keyring.ParseCA(key, cert); err != nil {
		return nil, err
	}
	if m.creds, err = m.issueCredentials(pb.MemberRole_MEMBER_ROLE_AGENT, id); err != nil {
		return nil, err
	}
	if m.store, err = chunk.OpenStore(storeDir, chunk.Limits{}); err != nil {
		return nil, err
	}
	m.swarm = swarm.New(swarm.Config{Creds: m.creds, Store: m.store, Log: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))})
	return m, nil
}

func (e *endpoint) issueCredentials(role pb.MemberRole, id string) (*transport.Credentials, error) {
	key, err := transport.GenerateKey()
	if err != nil {
		return nil, err
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		return nil, err
	}
	der, err := e.ca.IssueCertificate(csr, transport.Identity{ClusterID: benchCluster, Role: role, MemberID: id}, nil, time.Hour, time.Now())
	if err != nil {
		return nil, err
	}
	return transport.NewCredentials(der, key, e.ca.CertificateDER())
}

func digestFile(file string) string { return file + ".digest" }

// readDigest returns the digest that the source recorded when it added the file to its store.
func readDigest(file string) (chunk.Digest, error) {
	text, err := os.ReadFile(digestFile(file))
	if err != nil {
		return chunk.Digest{}, err
	}
	raw, err := hex.DecodeString(string(text))
	if err != nil {
		return chunk.Digest{}, err
	}
	return chunk.DigestFromBytes(raw)
}

// serveLLMOS adds the file to a chunk store and serves the store at addr.
func serveLLMOS(addr, file string) error {
	dir := file + ".store"
	defer os.RemoveAll(dir)
	m, err := newEndpoint(filepath.Join(filepath.Dir(file), caFile), dir, "source")
	if err != nil {
		return err
	}
	manifest, err := dirtree.SavePath(context.Background(), m.store, file, dirtree.SaveOptions{})
	if err != nil {
		return err
	}
	if err := os.WriteFile(digestFile(file), []byte(manifest.Digest().String()), 0o644); err != nil {
		return err
	}
	port, err := transport.Listen(addr, m.creds, m.swarm.Log)
	if err != nil {
		return err
	}
	return m.serve(port)
}

// serve starts serving on port, prints "ready", and blocks until serving fails.
func (e *endpoint) serve(port *transport.Port) error {
	l := port.Listener(transport.ProtoBulk)
	served := make(chan error, 2)
	go func() { served <- port.Serve() }()
	go func() { served <- e.swarm.Serve(context.Background(), l) }()
	fmt.Println("ready")
	return <-served
}

// fetchLLMOS returns a function that fetches content and stages it in a task directory, as an agent
// does, and prints the elapsed seconds. The base name of into identifies the file to fetch. The
// digest file and the CA file must be in the parent of into's directory.
func fetchLLMOS(kind string) func(addr, into string) error {
	return func(addr, into string) error {
		dir, files := filepath.Dir(into), filepath.Dir(filepath.Dir(into))
		d, err := readDigest(filepath.Join(files, filepath.Base(into)))
		if err != nil {
			return err
		}
		m, err := newEndpoint(filepath.Join(files, caFile), filepath.Join(dir, "store"), "receiver")
		if err != nil {
			return err
		}
		ticket, err := m.signTicket(d, "receiver", contentKeys[kind])
		if err != nil {
			return err
		}
		began := time.Now()
		if err := m.swarm.Fetch(context.Background(), swarm.FetchRequest{Ticket: ticket, Sources: []swarm.Source{{NodeID: "source", Addr: addr}}}); err != nil {
			return err
		}
		o := dirtree.StageOptions{UID: nobodyID, GID: nobodyID, Access: chunk.ReadOnly, RequestedAt: began}
		staged, err := dirtree.Stage(context.Background(), m.store, d, filepath.Join(dir, "task"), o)
		if err != nil {
			return err
		}
		fmt.Println(time.Since(began).Seconds())
		return os.Rename(staged, filepath.Join(dir, "file"))
	}
}

// signTicket returns a ticket, signed with server credentials, that authorizes reader to fetch the
// content d. Nonzero bases allow the content to be sent as a delta against those bases.
func (e *endpoint) signTicket(d chunk.Digest, reader string, key []byte, bases ...chunk.Digest) (*pb.SignedTicket, error) {
	server, err := e.issueCredentials(pb.MemberRole_MEMBER_ROLE_SERVER, "server")
	if err != nil {
		return nil, err
	}
	t := &pb.Ticket{ClusterId: benchCluster, ContentSha256: d[:], Role: pb.MemberRole_MEMBER_ROLE_AGENT,
		ReaderId: reader, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(), Key: key}
	for _, b := range bases {
		if b != (chunk.Digest{}) {
			t.BasesSha256 = append(t.BasesSha256, b[:])
		}
	}
	return swarm.SignTicket(server, t)
}
