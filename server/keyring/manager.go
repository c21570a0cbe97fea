package keyring

import (
	"bytes"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/server/backup"
	"llmos/transport"
	"llmos/transport/datadir"
)

// Key files that only a server's data directory has. Every member also has a certificate and the
// gossip key.
const (
	CAKeyFile    = "ca.key"    // PEM, one block per CA
	revisionFile = "keys.json" // see revisionRecord
)

// revisionRecord stores the revision of the keys on disk. The state that a server loads at startup
// may have an older revision, which must not be installed.
type revisionRecord struct {
	Revision uint64 `json:"revision"`
}

// Manager holds the keys of one server. It is safe for concurrent use.
type Manager struct {
	taskSecret []byte // source of the derived encryption keys

	mu          sync.Mutex
	keys        keySet
	minRevision uint64        // older revisions are ignored
	changed     chan struct{} // closed and replaced when keys changes
}

// keySet is an immutable set of keys.
type keySet struct {
	revision    uint64   // 0 for the keys loaded at join or startup
	authorities []*CA    // oldest first
	gossip      [][]byte // the first key is the primary key
	rotation    *pb.Rotation
}

// NewManager returns a Manager with one CA and one gossip key.
func NewManager(authority *CA, gossip, taskSecret []byte) *Manager {
	return &Manager{taskSecret: taskSecret, keys: keySet{authorities: []*CA{authority}, gossip: [][]byte{gossip}}, changed: make(chan struct{})}
}

// FromJoinResult returns a Manager with the keys that a new server received when joining.
func FromJoinResult(j *transport.JoinResult) (*Manager, error) {
	authority, err := ParseCA(j.CAKeyDER, j.Credentials.CA().Raw)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA that the cluster sent: %w", err)
	}
	return NewManager(authority, j.GossipKey, j.TaskSecret), nil
}

// GenerateClusterKeys generates the CA and gossip key of a new cluster.
func GenerateClusterKeys(clusterID string, taskSecret []byte) (*Manager, error) {
	authority, err := NewCA(clusterID, time.Now())
	if err != nil {
		return nil, fmt.Errorf("cannot create the cluster's CA: %w", err)
	}
	return NewManager(authority, newGossipKey(), taskSecret), nil
}

func newGossipKey() []byte {
	key := make([]byte, datadir.SecretBytes)
	_, _ = rand.Read(key) // never returns an error; crypto/rand crashes instead
	return key
}

// Load reads the keys from a server's data directory.
func Load(dir *datadir.Dir, creds *transport.Credentials, taskSecret []byte) (*Manager, error) {
	text, err := dir.ReadRequiredFile(CAKeyFile)
	if err != nil {
		return nil, err
	}
	authorities, err := parseCAKeys(text, creds.TrustedCAs())
	if err != nil {
		return nil, datadir.CorruptError(dir.Path(), CAKeyFile, err)
	}
	gossip, err := dir.ReadSecret(datadir.GossipKeyFile)
	if err != nil {
		return nil, err
	}
	var s revisionRecord
	if _, err := datadir.ReadJSON(dir.Path(revisionFile), &s); err != nil {
		return nil, datadir.CorruptError(dir.Path(), revisionFile, err)
	}
	k := NewManager(authorities[0], gossip, taskSecret)
	k.keys.authorities, k.minRevision = authorities, s.Revision
	return k, nil
}

// Save writes the keys to a data directory.
func (m *Manager) Save(dir *datadir.Dir) error {
	h := m.currentKeys()
	if err := saveCAKeys(dir, h.authorities); err != nil {
		return err
	}
	return dir.WriteSecret(datadir.GossipKeyFile, h.gossip[0])
}

// parseCAKeys matches the PEM-encoded private keys in text to the CA certificates. A CA without a
// key is skipped, because InstallKeyRing later installs the key from the state. At least one CA
// must have a key.
func parseCAKeys(text []byte, certs []*x509.Certificate) (out []*CA, err error) {
	err = errors.New("the file is not in PEM format")
	var keys [][]byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		keys = append(keys, block.Bytes)
	}
	for _, cert := range certs {
		for _, key := range keys {
			var a *CA
			if a, err = ParseCA(key, cert.Raw); err == nil {
				out = append(out, a)
				break
			}
		}
	}
	if len(out) > 0 {
		err = nil
	}
	return out, err
}

func saveCAKeys(dir *datadir.Dir, authorities []*CA) error {
	var text []byte
	for _, a := range authorities {
		key, err := a.KeyDER()
		if err != nil {
			return err
		}
		text = append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
	}
	return dir.WriteFile(CAKeyFile, text)
}

func (m *Manager) currentKeys() keySet {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.keys
}

// Revision returns the revision of the key ring that this server has installed.
func (m *Manager) Revision() uint64 { return m.currentKeys().revision }

// GossipKeys returns the gossip keys, starting with the primary key.
func (m *Manager) GossipKeys() [][]byte { return m.currentKeys().gossip }

// NewMemberCredentials generates a private key and issues certificates for the key.
func (m *Manager) NewMemberCredentials(id transport.Identity, hosts []string, ttl time.Duration, now time.Time) (*transport.Credentials, error) {
	key, err := transport.GenerateKey()
	if err != nil {
		return nil, fmt.Errorf("cannot generate a private key: %w", err)
	}
	csr, err := transport.NewCSR(key)
	if err != nil {
		return nil, err
	}
	r, err := m.IssueCertificates(csr, id, hosts, ttl, now)
	if err != nil {
		return nil, fmt.Errorf("cannot issue a certificate for %s: %w", id, err)
	}
	creds, err := transport.NewCredentials(r.CertificateDer, key, m.currentKeys().authorities[0].CertificateDER())
	if err == nil && len(r.LaterDer) > 0 {
		err = creds.ReplaceCertificates(slices.Concat(creds.CertificatesDER(), r.LaterDer))
	}
	return creds, err
}

// IssueCertificates signs one certificate with each trusted CA.
func (m *Manager) IssueCertificates(csr []byte, id transport.Identity, hosts []string, ttl time.Duration, now time.Time) (*pb.RenewResponse, error) {
	return issueFromEachCA(m.currentKeys().authorities, csr, id, hosts, ttl, now)
}

// IssueGatewayCertificates signs one gateway certificate with each trusted CA.
func (m *Manager) IssueGatewayCertificates(csr []byte, hosts []string, now time.Time) (*pb.RenewResponse, error) {
	issue := func(a *CA) ([]byte, error) { return a.issueGatewayCertificate(csr, hosts, now) }
	return collectCertificates(m.currentKeys().authorities, issue)
}

func issueFromEachCA(authorities []*CA, csr []byte, id transport.Identity, hosts []string, ttl time.Duration, now time.Time) (*pb.RenewResponse, error) {
	return collectCertificates(authorities, func(a *CA) ([]byte, error) { return a.IssueCertificate(csr, id, hosts, ttl, now) })
}

func collectCertificates(authorities []*CA, issue func(*CA) ([]byte, error)) (*pb.RenewResponse, error) {
	r := &pb.RenewResponse{}
	for i, a := range authorities {
		der, err := issue(a)
		if err != nil {
			return nil, err
		}
		if i == 0 {
			r.CertificateDer = der
		} else {
			r.LaterDer = slices.Concat(r.LaterDer, der, a.CertificateDER())
		}
	}
	return r, nil
}

// NewJoinToken creates a join token and its record. The token pins the newest CA that all servers
// have.
func (m *Manager) NewJoinToken(role pb.MemberRole, ttl time.Duration, now time.Time) (transport.Token, *pb.JoinToken, error) {
	published := m.currentKeys().publishedCAs()
	return published[len(published)-1].NewJoinToken(role, ttl, now)
}

// FillJoinResponse adds the CA certificates, and the keys that the role needs, to a join response.
func (m *Manager) FillJoinResponse(r *pb.JoinResponse, role pb.MemberRole) error {
	h := m.currentKeys()
	r.CaCertificateDer, r.LaterDer = h.authorities[0].CertificateDER(), nil
	for _, later := range h.authorities[1:] {
		r.LaterDer = append(r.LaterDer, later.CertificateDER()...)
	}
	if role == pb.MemberRole_MEMBER_ROLE_SERVER || role == pb.MemberRole_MEMBER_ROLE_AGENT {
		r.GossipKey = h.gossip[0]
	}
	if role != pb.MemberRole_MEMBER_ROLE_SERVER {
		return nil
	}
	key, err := h.authorities[0].KeyDER()
	r.CaKeyDer, r.TaskSecret = key, m.taskSecret
	return err
}

// ExportForBackup returns the keys to store in a backup. The additional keys of a rotation in
// progress are in the backup's state.
func (m *Manager) ExportForBackup() (backup.ClusterKeys, error) {
	h := m.currentKeys()
	key, err := h.authorities[0].KeyDER()
	return backup.ClusterKeys{CA: h.authorities[0].CertificateDER(), CAKey: key, Gossip: h.gossip[0], TaskSecret: m.taskSecret}, err
}

// FromBackup returns a Manager with the keys from a backup.
func FromBackup(b backup.ClusterKeys) (*Manager, error) {
	authority, err := ParseCA(b.CAKey, b.CA)
	if err != nil {
		return nil, fmt.Errorf("cannot read the CA from the backup: %w", err)
	}
	return NewManager(authority, b.Gossip, b.TaskSecret), nil
}

// publishedCAs returns the CAs that are announced to members other than servers. A new CA is
// withheld during the add step of a rotation.
func (s keySet) publishedCAs() []*CA {
	if s.rotation.GetKind() == pb.KeyKind_KEY_KIND_AUTHORITY && s.rotation.Step == pb.RotationStep_ROTATION_STEP_ADD {
		return s.authorities[:1]
	}
	return s.authorities
}

// IsCurrentIssuer reports whether issuer is the key ID of a CA that is not being retired.
func (m *Manager) IsCurrentIssuer(issuer []byte) bool {
	h := m.currentKeys()
	return slices.ContainsFunc(h.authorities[len(h.publishedCAs())-1:], func(a *CA) bool { return bytes.Equal(a.Certificate().SubjectKeyId, issuer) })
}

// AgentMessage returns the message that sends the current keys to an agent, and a channel that is
// closed when the keys change. The message is nil if the keys were never rotated.
func (m *Manager) AgentMessage() (*pb.ServerMessage, <-chan struct{}) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.keys.revision == 0 {
		return nil, m.changed
	}
	keys := &pb.MemberKeys{Revision: m.keys.revision, Gossip: m.keys.gossip}
	for _, a := range m.keys.publishedCAs() {
		pin := transport.ComputeCAPin(a.Certificate())
		keys.Authorities = append(keys.Authorities, pin[:])
	}
	return &pb.ServerMessage{Message: &pb.ServerMessage_Keys{Keys: keys}}, m.changed
}

// InstallTarget holds the parts of a running server that InstallKeyRing updates.
type InstallTarget struct {
	Dir           *datadir.Dir
	Creds         *transport.Credentials
	Hosts         []string                  // for the server's own certificate
	Now           func() time.Time          // returns the cluster time
	SetGossipKeys func(keys [][]byte) error // the first key is the primary key
	RecheckConns  func()                    // closes connections whose peer certificate is from a removed CA
}

// InstallKeyRing installs the keys from the state's key ring. After an error, call InstallKeyRing
// again to retry.
func (m *Manager) InstallKeyRing(ring *pb.KeyRing, p InstallTarget) error {
	prev := m.currentKeys()
	if ring.GetRevision() < max(m.minRevision, 1) || ring.Revision == prev.revision {
		return nil
	}
	next, err := m.decryptKeyRing(ring, prev)
	if err != nil {
		return err
	}
	if err := installCAs(next, prev, p); err != nil {
		return err
	}
	if err := p.SetGossipKeys(next.gossip); err != nil {
		return err
	}
	if !bytes.Equal(next.gossip[0], prev.gossip[0]) {
		if err := p.Dir.WriteSecret(datadir.GossipKeyFile, next.gossip[0]); err != nil {
			return err
		}
	}
	if err := p.Dir.WriteJSON(revisionFile, revisionRecord{Revision: ring.Revision}); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.keys, m.minRevision = next, ring.Revision
	close(m.changed)
	m.changed = make(chan struct{})
	return nil
}

// decryptKeyRing decrypts the keys in ring. If ring has no keys of a kind, the keys of that kind
// are taken from prev.
func (m *Manager) decryptKeyRing(ring *pb.KeyRing, prev keySet) (keySet, error) {
	next := keySet{revision: ring.Revision, authorities: prev.authorities, gossip: prev.gossip, rotation: ring.Rotation}
	if len(ring.Gossip) > 0 {
		next.gossip = nil
	}
	for _, g := range ring.Gossip {
		key, err := decryptKey(m.taskSecret, pb.KeyKind_KEY_KIND_GOSSIP, g)
		if err != nil {
			return next, err
		}
		next.gossip = append(next.gossip, key)
	}
	if len(ring.Authorities) > 0 {
		next.authorities = nil
	}
	for _, a := range ring.Authorities {
		key, err := decryptKey(m.taskSecret, pb.KeyKind_KEY_KIND_AUTHORITY, a)
		if err != nil {
			return next, err
		}
		authority, err := ParseCA(key, a.CertificateDer)
		if err != nil {
			return next, err
		}
		next.authorities = append(next.authorities, authority)
	}
	return next, nil
}

// installCAs issues the server a certificate from each CA in next. Both the old and the new CA keys
// stay on disk until the certificates are saved, so a server that crashes at any point has the key
// of a CA that it trusts.
func installCAs(next, prev keySet, p InstallTarget) error {
	var pins [][]byte
	for _, a := range next.authorities {
		pin := transport.ComputeCAPin(a.Certificate())
		pins = append(pins, pin[:])
	}
	if len(p.Creds.TrustedCAs()) == len(pins) && len(prev.authorities) == len(pins) && p.Creds.TrustsCA(pins[0]) && p.Creds.TrustsCA(pins[len(pins)-1]) {
		return nil
	}
	if err := saveCAKeys(p.Dir, slices.Concat(next.authorities, prev.authorities)); err != nil {
		return err
	}
	csr, err := p.Creds.CSR()
	if err != nil {
		return err
	}
	r, err := issueFromEachCA(next.authorities, csr, p.Creds.Identity(), p.Hosts, transport.NodeCertificateLifetime, p.Now())
	if err != nil {
		return err
	}
	if err := p.Creds.ReplaceCertificates(slices.Concat(r.CertificateDer, next.authorities[0].CertificateDER(), r.LaterDer)); err != nil {
		return err
	}
	p.Creds.PruneCAs(pins)
	if err := p.Dir.SaveCredentials(p.Creds); err != nil {
		return err
	}
	if next.rotation.GetNow() {
		p.RecheckConns()
	}
	return saveCAKeys(p.Dir, next.authorities)
}
