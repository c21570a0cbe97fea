package keyring

import (
	"context"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"llmos/fsm/state"
	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const contentKeyBytes = 16 // AES-128

// ContentKey derives the key that encrypts transfers of the content with the given digest in the
// cluster's current epoch. Every leader derives the same key, so nodes can forward encrypted chunks
// to other nodes. The key is never stored in the Raft log or a snapshot.
func (m *Manager) ContentKey(cluster *pb.ClusterMeta, digest []byte) []byte {
	if cluster.GetContentKeyEpoch() == 0 {
		// The servers of all releases must derive the same key, because a leader can change during a fetch.
		mac := hmac.New(sha256.New, m.taskSecret)
		mac.Write([]byte("content\x00"))
		mac.Write(digest)
		return mac.Sum(nil)[:contentKeyBytes]
	}
	// A cluster that is restored from a backup repeats epoch numbers. The time keeps the keys distinct.
	info := fmt.Sprintf("llmos content key %d %d %x", cluster.ContentKeyEpoch, cluster.ContentKeyRotatedMs, digest)
	key, err := hkdf.Key(sha256.New, m.taskSecret, nil, info, contentKeyBytes)
	if err != nil {
		panic(err) // only an invalid key size can fail
	}
	return key
}

// contentKeyView describes the current epoch. The fingerprint is a hash of the key for the empty
// digest, which no content has.
func (m *Manager) contentKeyView(cluster *pb.ClusterMeta) *pb.KeyView {
	sum := sha256.Sum256(m.ContentKey(cluster, nil))
	return &pb.KeyView{Kind: pb.KeyKind_KEY_KIND_CONTENT, CreatedMs: max(cluster.GetCreatedMs(), cluster.GetContentKeyRotatedMs()),
		Fingerprint: hex.EncodeToString(sum[:fingerprintBytes]), Epoch: cluster.GetContentKeyEpoch()}
}

// rotateContentKey starts the next epoch of the content key. Each ticket contains its key, so the
// rotation waits for no member and can run during the rotation of another key.
func (m *Manager) rotateContentKey(ctx context.Context, c RotationBackend, st *state.State, req *pb.RotateKeyRequest, user string) (*pb.Keys, error) {
	switch {
	case req.Now || req.KeepMs != 0:
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "--now and --keep do not apply to the content key, because its rotation completes immediately").Hint("omit --now and --keep").At("now", 0)
	}
	if !req.DryRun {
		if err := proposeClusterChange(ctx, c, &pb.ChangeCluster{ContentKeyEpoch: st.Cluster().ContentKeyEpoch + 1, User: user}); err != nil {
			return nil, err
		}
		st = c.LocalState()
	}
	return &pb.Keys{Keys: m.keyViews(st.Cluster())}, nil
}
