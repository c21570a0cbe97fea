package keyring

import (
	"encoding/hex"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestContentKeyDerivationIsStable pins the keys, because servers of different releases must agree
// on them. The key of epoch 0 is the key of the released servers.
func TestContentKeyDerivationIsStable(t *testing.T) {
	m := &Manager{taskSecret: []byte("secret")}
	for _, c := range []struct {
		epoch        uint64
		rotatedMs    int64
		digest, want string
	}{
		{0, 0, "a", "49c9e28ee6d924a75e1efc575e94d076"},
		{1, 1000, "a", "d1798bf5f9b6131264d99522aeed1bfc"},
		{1, 1000, "b", "7374d79fd9b323f195ac9a4ebef9f0da"},
		{1, 2000, "a", "050313da295ab512f863e1f4f8b0d875"},
		{2, 1000, "a", "1bc315b4f27d9d46f9ab10edaec21a26"},
	} {
		got := m.ContentKey(&pb.ClusterMeta{ContentKeyEpoch: c.epoch, ContentKeyRotatedMs: c.rotatedMs}, []byte(c.digest))
		if hex.EncodeToString(got) != c.want {
			t.Errorf("ContentKey(epoch %d from %d ms, %q) = %x, want %s", c.epoch, c.rotatedMs, c.digest, got, c.want)
		}
	}
}
