package backup

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/base32"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

// ClusterKeys are the secrets that cluster members need to authenticate each other.
type ClusterKeys struct {
	CA         []byte `json:"ca"`     // certificate, DER
	CAKey      []byte `json:"ca_key"` // PKCS #8, DER
	Gossip     []byte `json:"gossip"`
	TaskSecret []byte `json:"task_secret"`
}

// The recovery key is derived from the task secret, which every server has, and a key number in the
// cluster record. This design has several benefits:
//   - Any server's data directory can decrypt every backup.
//   - New servers need no additional secret.
//   - Clusters created before backups existed already have a recovery key.
//   - A leaked key is replaced by incrementing the number.
//
// The recovery key only decrypts backups. The task secret cannot be computed from the key.
const (
	recoveryKeyKDFInfo  = "llmos recovery key %d"
	recoveryKeyBytes    = 20
	recoveryKeyGroupLen = 8 // characters between dashes

	// scryptWorkFactor is the scrypt work factor for age. A low factor is safe, because a key of
	// 160 random bits cannot be guessed.
	scryptWorkFactor = 10
)

// DeriveRecoveryKey returns the recovery key with the given number, in the form shown to users.
func DeriveRecoveryKey(taskSecret []byte, number uint32) (string, error) {
	key, err := hkdf.Key(sha256.New, taskSecret, nil, fmt.Sprintf(recoveryKeyKDFInfo, number), recoveryKeyBytes)
	if err != nil {
		return "", fmt.Errorf("cannot derive the recovery key: %w", err)
	}
	text := strings.ToLower(base32.StdEncoding.EncodeToString(key))
	var groups []string
	for ; len(text) > recoveryKeyGroupLen; text = text[recoveryKeyGroupLen:] {
		groups = append(groups, text[:recoveryKeyGroupLen])
	}
	return strings.Join(append(groups, text), "-"), nil
}

func (k ClusterKeys) writeEncrypted(w io.Writer, number uint32) error {
	key, err := DeriveRecoveryKey(k.TaskSecret, number)
	if err != nil {
		return err
	}
	to, err := age.NewScryptRecipient(key)
	if err != nil {
		return err
	}
	to.SetWorkFactor(scryptWorkFactor)
	encrypted, err := age.Encrypt(w, to)
	if err != nil {
		return err
	}
	if err := json.NewEncoder(encrypted).Encode(k); err != nil {
		return err
	}
	return encrypted.Close()
}

// DecryptKeys decrypts the cluster keys in the backup with the recovery key.
func (f *File) DecryptKeys(recoveryKey string) (k ClusterKeys, err error) {
	encrypted, err := f.readSmallPart(partKeys)
	if err != nil {
		return k, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the keys in backup %s: %w", f.path, err)
	}
	identity, err := age.NewScryptIdentity(strings.ToLower(strings.TrimSpace(recoveryKey)))
	if err == nil {
		identity.SetMaxWorkFactor(scryptWorkFactor)
		var text io.Reader
		if text, err = age.Decrypt(bytes.NewReader(encrypted), identity); err == nil {
			err = json.NewDecoder(text).Decode(&k)
		}
	}
	if err != nil {
		return k, fault.New(pb.ErrorKind_ERROR_KIND_DENIED, "wrong recovery key: backup %s is encrypted with recovery key %d of cluster %s", f.path, f.Metadata.RecoveryKey, f.Metadata.ClusterID).
			Hint("use the key that llmos backup key printed at the time of the backup, or the data directory of any server of that cluster; a restore with --as-new needs no key")
	}
	return k, nil
}
