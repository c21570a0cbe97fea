package accesscmd

import (
	"testing"
	"time"

	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/clitest"
)

func TestKeyColumnsAreTwoSpacesApart(t *testing.T) {
	created := clitest.FixedNow.Add(-5 * time.Minute).UnixMilli()
	got := formatClusterKeys(&pb.Keys{Keys: []*pb.KeyView{
		{Kind: pb.KeyKind_KEY_KIND_AUTHORITY, CreatedMs: created, Fingerprint: "aa"},
		{Kind: pb.KeyKind_KEY_KIND_CONTENT, CreatedMs: created, Fingerprint: "bb"},
	}}, clitest.FixedNow)
	const want = "KEY      AGE     FINGERPRINT\n" +
		"ca       5m      aa\n" +
		"content  5m      bb\n"
	if got != want {
		t.Errorf("the key table is\n%swant\n%s", got, want)
	}
}
