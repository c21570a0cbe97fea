package keyring

import (
	"context"
	"crypto/x509"
	"iter"
	"time"

	"google.golang.org/protobuf/proto"

	"llmos/fsm/access"
	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

const (
	proposeTimeout = 5 * time.Second     // for the proposal that starts a step
	maxCARetention = 90 * 24 * time.Hour // maximum time to keep the old CA for user clients
)

// RotationBackend is the part of the leader that a key rotation needs.
type RotationBackend interface {
	Propose(ctx context.Context, cmds ...*pb.Command) ([]*pb.Result, error)
	LocalState() *state.State
	// ServerKeyStatuses returns the status of each server in the Raft configuration.
	ServerKeyStatuses() ([]ServerKeyStatus, error)
	Now() time.Time
	// MinCARetention returns the minimum time to keep a replaced CA, so that gateways and active
	// clients can fetch the new CA.
	MinCARetention() time.Duration
}

// AdvanceRotation starts the next step of a rotation once no member is pending in the current step.
func AdvanceRotation(ctx context.Context, c RotationBackend) error {
	st := c.LocalState()
	ring := st.Cluster().GetKeys()
	if ring.GetRotation() == nil {
		return nil
	}
	servers, err := c.ServerKeyStatuses()
	if err != nil || len(pendingMembers(ring, servers, rotationNodes(st), c.Now().UnixMilli())) > 0 {
		return err
	}
	return proposeClusterChange(ctx, c, &pb.ChangeCluster{Keys: ringAtNextStep(ring, c.Now().UnixMilli())})
}

func proposeClusterChange(ctx context.Context, c RotationBackend, change *pb.ChangeCluster) error {
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	results, err := c.Propose(ctx, &pb.Command{Op: &pb.Command_ChangeCluster{ChangeCluster: change}})
	if err != nil {
		return err
	}
	return fault.Of(results[0].GetFault())
}

// StartRotation starts rotating a key. For a dry run, it only returns the members that would block
// the rotation. With req.Now, it restarts a CA rotation in progress with another new key, because
// the key of that rotation may have leaked too.
func (m *Manager) StartRotation(ctx context.Context, c RotationBackend, st *state.State, req *pb.RotateKeyRequest, user string) (*pb.Keys, error) {
	kind, ring, now := req.GetKind(), st.Cluster().GetKeys(), c.Now()
	r := ring.GetRotation()
	restart := r != nil && req.Now && r.Kind == kind
	switch {
	case kind == pb.KeyKind_KEY_KIND_CONTENT:
		return m.rotateContentKey(ctx, c, st, req, user)
	case kind != pb.KeyKind_KEY_KIND_GOSSIP && kind != pb.KeyKind_KEY_KIND_AUTHORITY:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "unknown key type: only the CA, the gossip key and the content key can be rotated").At("kind", 0)
	case kind == pb.KeyKind_KEY_KIND_GOSSIP && (req.Now || req.KeepMs != 0):
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "--now and --keep do not apply to the gossip key, because the old gossip key is removed as soon as all members have the new key").Hint("omit --now and --keep").At("now", 0)
	case req.KeepMs < 0 || req.KeepMs > maxCARetention.Milliseconds() || req.KeepMs > 0 && req.Now:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "--keep must be from 0 to %d days, and cannot be used together with --now", maxCARetention/(24*time.Hour)).At("keep", 0)
	case r != nil && !restart:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_CONFLICT, "%s is already being rotated; no new key was created", state.KeyKindText[r.Kind]).
			Hint("repeat this command after that rotation has finished; to see what the rotation is waiting for, run: llmos keys")
	}
	servers, err := c.ServerKeyStatuses()
	if err != nil {
		return nil, err
	}
	if req.GetDryRun() {
		return &pb.Keys{Keys: m.keyViews(st.Cluster()), Missing: rotationBlockers(kind, servers, rotationNodes(st))}, nil
	}
	current, added, err := m.generateNextKey(kind, st.Cluster(), now)
	if err != nil {
		return nil, err
	}
	r = &pb.Rotation{Kind: kind, BegunMs: now.UnixMilli(), Now: req.Now}
	if kind == pb.KeyKind_KEY_KIND_AUTHORITY { // even with --now; otherwise gateways and the caller would be locked out
		r.KeepUntilMs = now.Add(max(time.Duration(req.KeepMs)*time.Millisecond, c.MinCARetention())).UnixMilli()
	}
	next := ringWithRotationStarted(ring, r, current, added)
	if err := proposeClusterChange(ctx, c, &pb.ChangeCluster{Keys: next, User: user}); err != nil {
		return nil, err
	}
	cluster := proto.CloneOf(st.Cluster())
	cluster.Keys = next
	return &pb.Keys{Keys: m.keyViews(cluster), Rotation: next.Rotation, Missing: pendingMembers(next, servers, rotationNodes(st), now.UnixMilli())}, nil
}

// generateNextKey generates a new key of the given kind. It returns the current key and the new
// key, both encrypted.
func (m *Manager) generateNextKey(kind pb.KeyKind, cluster *pb.ClusterMeta, now time.Time) (current, added *pb.SealedKey, err error) {
	if kind == pb.KeyKind_KEY_KIND_AUTHORITY {
		return m.generateNextCA(cluster.GetKeys().GetAuthorities(), now)
	}
	old, fresh := m.currentKeys().gossip[0], newGossipKey()
	current, err = encryptKey(m.taskSecret, old, kind, &pb.SealedKey{CreatedMs: cluster.GetCreatedMs(), Fingerprint: gossipFingerprint(old)})
	if err != nil {
		return nil, nil, err
	}
	added, err = encryptKey(m.taskSecret, fresh, kind, &pb.SealedKey{CreatedMs: now.UnixMilli(), Fingerprint: gossipFingerprint(fresh)})
	return current, added, err
}

// generateNextCA generates a CA that is newer than every CA in ring. This server may not have
// installed the last CA of ring yet.
func (m *Manager) generateNextCA(ring []*pb.SealedKey, now time.Time) (current, added *pb.SealedKey, err error) {
	old := m.currentKeys().authorities[0]
	newest := old.Certificate()
	if len(ring) > 0 {
		if newest, err = x509.ParseCertificate(ring[len(ring)-1].CertificateDer); err != nil {
			return nil, nil, err
		}
	}
	fresh, err := NewSuccessorCA(&CA{cert: newest}, now)
	if err != nil {
		return nil, nil, err
	}
	if current, err = m.encryptCA(old); err == nil {
		added, err = m.encryptCA(fresh)
	}
	return current, added, err
}

func (m *Manager) encryptCA(a *CA) (*pb.SealedKey, error) {
	key, err := a.KeyDER()
	if err != nil {
		return nil, err
	}
	return encryptKey(m.taskSecret, key, pb.KeyKind_KEY_KIND_AUTHORITY, &pb.SealedKey{CertificateDer: a.CertificateDER(),
		CreatedMs: a.Certificate().NotBefore.UnixMilli(), Fingerprint: caFingerprint(transport.ComputeCAPin(a.Certificate()))})
}

// RotationStatus returns the cluster's keys and the progress of any rotation.
func (m *Manager) RotationStatus(c RotationBackend, st *state.State) (*pb.Keys, error) {
	servers, err := c.ServerKeyStatuses()
	if err != nil {
		return nil, err
	}
	ring := st.Cluster().GetKeys()
	return &pb.Keys{Keys: m.keyViews(st.Cluster()), Rotation: ring.GetRotation(), Missing: pendingMembers(ring, servers, rotationNodes(st), c.Now().UnixMilli())}, nil
}

func (m *Manager) keyViews(cluster *pb.ClusterMeta) (out []*pb.KeyView) {
	h := m.currentKeys()
	add := func(kind pb.KeyKind, keys []*pb.SealedKey, own *pb.KeyView) {
		for _, key := range keys {
			out = append(out, &pb.KeyView{Kind: kind, CreatedMs: key.CreatedMs, Fingerprint: key.Fingerprint})
		}
		if len(keys) == 0 {
			out = append(out, own)
		}
	}
	authority := h.authorities[0].Certificate()
	add(pb.KeyKind_KEY_KIND_AUTHORITY, cluster.GetKeys().GetAuthorities(), &pb.KeyView{Kind: pb.KeyKind_KEY_KIND_AUTHORITY,
		CreatedMs: authority.NotBefore.UnixMilli(), Fingerprint: caFingerprint(transport.ComputeCAPin(authority))})
	add(pb.KeyKind_KEY_KIND_GOSSIP, cluster.GetKeys().GetGossip(), &pb.KeyView{Kind: pb.KeyKind_KEY_KIND_GOSSIP,
		CreatedMs: cluster.GetCreatedMs(), Fingerprint: gossipFingerprint(h.gossip[0])})
	return append(out, m.contentKeyView(cluster))
}

// rotationNodes iterates over the nodes that take part in a rotation. A revoked node stays in the
// state while it has last copies, and must not delay the rotation that follows its revocation.
func rotationNodes(st *state.State) iter.Seq[*pb.Node] {
	return func(yield func(*pb.Node) bool) {
		for n := range st.Nodes() {
			if access.CheckNodeRevoked(st.AccessPolicy(), n.Id, nil) == nil && !yield(n) {
				return
			}
		}
	}
}
