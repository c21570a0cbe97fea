package transport_test

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/transport"
)

func TestSavedCredentialsLoadUnchanged(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "tls")
	creds := newMemberCredentials(t, newCA(t, testClusterID), agentRole, "n-1")
	for range 2 { // A second save replaces the first.
		if err := creds.Save(dir); err != nil {
			t.Fatal(err)
		}
	}
	entries, err := os.ReadDir(dir)
	if err != nil || len(entries) != 3 {
		t.Fatalf("the directory after Save() contains %v (error %v), want three files", entries, err)
	}
	info, err := os.Stat(filepath.Join(dir, transport.KeyFile))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("the key file has mode %v (error %v), want 0600", info.Mode(), err)
	}
	got, err := transport.LoadCredentials(dir)
	if err != nil {
		t.Fatal(err)
	}
	if got.Identity() != creds.Identity() || !got.NotAfter().Equal(creds.NotAfter()) || !got.CA().Equal(creds.CA()) {
		t.Fatalf("LoadCredentials() returned identity %v, want %v with the saved expiry and CA", got.Identity(), creds.Identity())
	}
}

func TestLoadCredentialsRejectsInvalidFiles(t *testing.T) {
	if _, err := transport.LoadCredentials(t.TempDir()); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("LoadCredentials() of an empty directory returned %v, want ErrNotExist", err)
	}
	authority := newCA(t, testClusterID)
	other := t.TempDir()
	if err := newMemberCredentials(t, newCA(t, testClusterID), agentRole, "n-1").Save(other); err != nil {
		t.Fatal(err)
	}
	foreign := func(name string) []byte {
		b, err := os.ReadFile(filepath.Join(other, name))
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	for _, c := range []struct {
		name, file string
		content    []byte
		want       string
	}{
		{"cut certificate", transport.CertificateFile, foreign(transport.CertificateFile)[:100], "no PEM block"},
		{"key for certificate", transport.CertificateFile, foreign(transport.KeyFile), "no PEM block of type CERTIFICATE"},
		{"foreign key", transport.KeyFile, foreign(transport.KeyFile), "does not match the private key"},
		{"foreign authority", transport.CAFile, foreign(transport.CAFile), "was not issued by a known certificate authority"},
		{"two authorities", transport.CAFile, append(foreign(transport.CAFile), foreign(transport.CAFile)...), "more than one"},
		{"huge", transport.KeyFile, make([]byte, 65<<10), "the limit is"},
	} {
		dir := t.TempDir()
		if err := newMemberCredentials(t, authority, agentRole, "n-1").Save(dir); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, c.file), c.content, 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := transport.LoadCredentials(dir)
		if fault.Kind(err) != pb.ErrorKind_ERROR_KIND_INVALID || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: LoadCredentials() returned %v, want an INVALID error that contains %q", c.name, err, c.want)
		}
	}
}

func TestReplacementCertificateMustKeepKeyAndIdentity(t *testing.T) {
	authority := newCA(t, testClusterID)
	key, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	creds, err := transport.NewCredentials(issueCertificate(t, authority, key, agentRole, "n-1", now, time.Hour), key, authority.CertificateDER())
	if err != nil {
		t.Fatal(err)
	}
	otherKey, err := transport.GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	for name, der := range map[string][]byte{
		"other key":       issueCertificate(t, authority, otherKey, agentRole, "n-1", now, time.Hour),
		"other member":    issueCertificate(t, authority, key, agentRole, "n-2", now, time.Hour),
		"other role":      issueCertificate(t, authority, key, serverRole, "n-1", now, time.Hour),
		"other authority": issueCertificate(t, newCA(t, testClusterID), key, agentRole, "n-1", now, time.Hour),
		"garbage":         []byte("garbage"),
	} {
		if err := creds.ReplaceCertificates(der); err == nil {
			t.Errorf("%s: ReplaceCertificates() succeeded, want an error", name)
		}
	}
	if err := creds.ReplaceCertificates(issueCertificate(t, authority, key, agentRole, "n-1", now, 2*time.Hour)); err != nil {
		t.Fatal(err)
	}
	if left := creds.NotAfter().Sub(now); left < 90*time.Minute {
		t.Fatalf("the credentials expire in %s after ReplaceCertificates(), want about 2 hours", left)
	}
}
