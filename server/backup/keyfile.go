package backup

import (
	"context"
	"encoding/hex"
	"os"
	"path/filepath"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
	"llmos/transport/datadir"
)

const maxKeyFileBytes = 64 << 10

// LoadRecoveryKey loads a recovery key from path. If path is a file, the file contains the key. If
// path is a server's data directory, the key with the given number is derived from the task secret
// in the file secretName.
func LoadRecoveryKey(path, secretName string, number uint32) (string, error) {
	if path == "" {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "the keys in the backup are encrypted with recovery key %d, but no recovery key was specified", number).
			Hint("set --key to a file that contains the output of llmos backup key, or to the data directory of any server of that cluster").At("key", 0)
	}
	secretFile := filepath.Join(path, secretName)
	if info, err := os.Stat(path); err == nil && !info.IsDir() {
		secretFile = path
	}
	text, err := open.ReadFile(context.Background(), secretFile, maxKeyFileBytes)
	if err != nil {
		return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the recovery key: %w", err).At("key", 0)
	}
	if secretFile == path {
		return string(text), nil
	}
	secret, err := hex.DecodeString(strings.TrimSpace(string(text)))
	if err != nil {
		return "", datadir.CorruptError(path, secretName, err)
	}
	return DeriveRecoveryKey(secret, number)
}
