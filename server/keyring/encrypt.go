package keyring

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	pb "llmos/proto/llmos/v1"
)

// keyRingKDFInfo is the HKDF info for the key that encrypts the key ring. The key is derived from
// the task secret, which is on each server's disk and never in the Raft log. Every server therefore
// has the key from the moment of joining. Anyone who can decrypt a backup's keys can also decrypt
// the key ring.
const keyRingKDFInfo = "llmos key ring 1"

// secretsKDFInfo is the HKDF info for the key that encrypts the secrets that queues provide to
// tasks. The key is never rotated, so secrets stay readable for the lifetime of the cluster and in
// backups.
const secretsKDFInfo = "llmos secrets 1"

const (
	encryptionKeyBytes = 32 // AES-256
	fingerprintBytes   = 8
)

func deriveAEAD(taskSecret []byte, info string) (cipher.AEAD, error) {
	key, err := hkdf.Key(sha256.New, taskSecret, nil, info, encryptionKeyBytes)
	if err != nil {
		return nil, fmt.Errorf("cannot derive the encryption key: %w", err)
	}
	block, err := aes.NewCipher(key)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

// encryptKey encrypts secret into k and returns k. The ciphertext is bound to the key's kind and
// fingerprint.
func encryptKey(taskSecret, secret []byte, kind pb.KeyKind, k *pb.SealedKey) (*pb.SealedKey, error) {
	aead, err := deriveAEAD(taskSecret, keyRingKDFInfo)
	if err != nil {
		return nil, err
	}
	k.Sealed = aead.Seal(nil, nil, secret, keyAssociatedData(kind, k))
	return k, nil
}

func decryptKey(taskSecret []byte, kind pb.KeyKind, k *pb.SealedKey) ([]byte, error) {
	aead, err := deriveAEAD(taskSecret, keyRingKDFInfo)
	if err != nil {
		return nil, err
	}
	secret, err := aead.Open(nil, nil, k.GetSealed(), keyAssociatedData(kind, k))
	if err != nil {
		return nil, fmt.Errorf("cannot decrypt key %s: %w", k.GetFingerprint(), err)
	}
	return secret, nil
}

// EncryptSecret encrypts a value for storage in the state. Only this cluster's servers can decrypt
// the value, and only with the same associatedData.
func (m *Manager) EncryptSecret(value, associatedData []byte) ([]byte, error) {
	aead, err := deriveAEAD(m.taskSecret, secretsKDFInfo)
	if err != nil {
		return nil, err
	}
	return aead.Seal(nil, nil, value, associatedData), nil
}

// DecryptSecret is the inverse of EncryptSecret.
func (m *Manager) DecryptSecret(ciphertext, associatedData []byte) ([]byte, error) {
	aead, err := deriveAEAD(m.taskSecret, secretsKDFInfo)
	if err != nil {
		return nil, err
	}
	return aead.Open(nil, nil, ciphertext, associatedData)
}

func keyAssociatedData(kind pb.KeyKind, k *pb.SealedKey) []byte {
	return fmt.Appendf(nil, "%d %s", kind, k.GetFingerprint())
}

// gossipFingerprint returns a short hash that identifies a gossip key. The hash is safe to display,
// because the key is 32 random bytes.
func gossipFingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("llmos gossip key\x00"), key...))
	return hex.EncodeToString(sum[:fingerprintBytes])
}

// caFingerprint returns a short prefix of a CA pin, the hash that join tokens contain.
func caFingerprint(pin [sha256.Size]byte) string {
	return hex.EncodeToString(pin[:fingerprintBytes])
}
