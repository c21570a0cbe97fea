package datadir

import (
	"bytes"
	"os"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

func openTestDir(t *testing.T, path string) *Dir {
	t.Helper()
	d, err := Open(path, 0o700)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	return d
}

func agentIdentity(cluster, id string) transport.Identity {
	return transport.Identity{ClusterID: cluster, Role: pb.MemberRole_MEMBER_ROLE_AGENT, MemberID: id}
}

func TestPrivateDataDirHasTraversableParents(t *testing.T) {
	root := t.TempDir()
	openTestDir(t, root+"/lib/llmos/server/")
	if err := os.Mkdir(root+"/reference", 0o755); err != nil { // shows the effect of the umask
		t.Fatal(err)
	}
	mode := func(path string) os.FileMode {
		info, err := os.Stat(root + path)
		if err != nil {
			t.Fatal(err)
		}
		return info.Mode().Perm()
	}
	for path, want := range map[string]os.FileMode{"/lib": mode("/reference"), "/lib/llmos": mode("/reference"), "/lib/llmos/server": 0o700} {
		if got := mode(path); got != want {
			t.Errorf("%s has mode %o, want %o", path, got, want)
		}
	}
}

// An interrupted join is retried with the same member identity, unless the new join is for another
// cluster.
func TestInterruptedJoinKeepsMemberIdentity(t *testing.T) {
	path := t.TempDir()
	for _, row := range []struct{ fresh, want transport.Identity }{
		{agentIdentity("c-1", "n-1"), agentIdentity("c-1", "n-1")},
		{agentIdentity("c-1", "n-2"), agentIdentity("c-1", "n-1")},
		{agentIdentity("c-2", "n-3"), agentIdentity("c-2", "n-3")},
	} {
		d := openTestDir(t, path)
		if id, err := d.LoadIdentity(pb.MemberRole_MEMBER_ROLE_AGENT); id != nil || err != nil {
			t.Fatalf("LoadIdentity() before the join completed = %v, %v, want nil, nil", id, err)
		}
		if got, err := d.BeginJoin(row.fresh); got != row.want || err != nil {
			t.Errorf("BeginJoin(%v) = %v, %v, want %v", row.fresh, got, err, row.want)
		}
		d.Close()
	}
	d := openTestDir(t, path)
	if err := d.CommitIdentity(agentIdentity("c-2", "n-3")); err != nil {
		t.Fatal(err)
	}
	if id, err := d.LoadIdentity(pb.MemberRole_MEMBER_ROLE_AGENT); err != nil || *id != agentIdentity("c-2", "n-3") {
		t.Errorf("LoadIdentity() after CommitIdentity() = %v, %v, want agent n-3 of cluster c-2", id, err)
	}
	if _, err := os.Stat(d.Path(joiningFile)); err == nil {
		t.Errorf("%s still exists after CommitIdentity(), want it removed", joiningFile)
	}
	if _, err := d.LoadIdentity(pb.MemberRole_MEMBER_ROLE_SERVER); err == nil || !strings.Contains(err.Error(), "belongs to agent n-3 of cluster c-2") {
		t.Errorf("LoadIdentity() as a server returned %v, want an error that the directory belongs to agent n-3", err)
	}
}

func TestSecretFileRoundTripsAndRejectsBadContent(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	secret := bytes.Repeat([]byte{0, 255}, SecretBytes/2)
	if err := d.WriteSecret("secret", secret); err != nil {
		t.Fatal(err)
	}
	if got, err := d.ReadSecret("secret"); err != nil || !bytes.Equal(got, secret) {
		t.Errorf("ReadSecret() = %x, %v, want %x", got, err, secret)
	}
	for content, wantError := range map[string]string{
		"00ff":                              "does not contain 32 hex-encoded bytes",
		strings.Repeat("zz", 32):            "does not contain 32 hex-encoded bytes",
		strings.Repeat("0", maxFileBytes+1): "longer than",
	} {
		if err := d.WriteFile("secret", []byte(content)); err != nil {
			t.Fatal(err)
		}
		if _, err := d.ReadSecret("secret"); err == nil || !strings.Contains(err.Error(), wantError) {
			t.Errorf("ReadSecret() of content %.8q… returned %v, want an error that contains %q", content, err, wantError)
		}
	}
}
