package objstore

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/user"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// mockMetadataService makes a loopback server the only source of credentials. It returns the number
// of requests that the server has received.
func mockMetadataService(t *testing.T, handler http.HandlerFunc) *atomic.Int32 {
	requests := new(atomic.Int32)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		handler(w, r)
	}))
	t.Cleanup(server.Close)
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY", "AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY", "MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD",
		"MINIO_ACCESS_KEY", "MINIO_SECRET_KEY", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_EC2_METADATA_DISABLED"} {
		t.Setenv(name, "")
	}
	t.Setenv("HOME", t.TempDir())
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "missing"))
	t.Setenv("AWS_CONFIG_FILE", filepath.Join(t.TempDir(), "missing"))
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.URL+"/")
	return requests
}

func mustGetAccessKeyID(t *testing.T, creds *credentials.Credentials) string {
	t.Helper()
	value, err := creds.GetWithContext(nil)
	if err != nil {
		t.Fatal(err)
	}
	return value.AccessKeyID
}

func TestFailedCredentialLookupIsCached(t *testing.T) {
	var hasRole atomic.Bool
	requests := mockMetadataService(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case !hasRole.Load():
			http.NotFound(w, r)
		case r.URL.Path == credentials.DefaultIAMSecurityCredsPath+"role":
			fmt.Fprint(w, `{"Code": "Success", "AccessKeyID": "dummy", "SecretAccessKey": "dummy", "Expiration": "2001-01-01T00:00:00Z"}`)
		default:
			fmt.Fprint(w, "role")
		}
	})
	now := time.Now()
	creds := credentials.New(newCredentialChain(time.Hour, func() time.Time { return now }))
	mustGetAccessKeyID(t, creds)
	first := requests.Load()
	hasRole.Store(true)
	if key := mustGetAccessKeyID(t, creds); key != "" || first == 0 || requests.Load() != first {
		t.Errorf("GetWithContext() returned key %q with %d requests after the first call and %d after the second, want no key and no new request", key, first, requests.Load())
	}
	now = now.Add(credentialSearchInterval)
	// The role's credentials are always expired, so each call refreshes them. A failed refresh must
	// not be cached.
	for _, want := range []string{"dummy", "", "dummy"} {
		hasRole.Store(want != "")
		if key := mustGetAccessKeyID(t, creds); key != want {
			t.Errorf("GetWithContext() returned key %q, want %q", key, want)
		}
	}
}

func TestUnresponsiveCloudMetadataServiceTimesOut(t *testing.T) {
	mockMetadataService(t, func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() })
	if key := mustGetAccessKeyID(t, credentials.New(newCredentialChain(time.Millisecond, time.Now))); key != "" {
		t.Errorf("GetWithContext() with an unresponsive metadata service returned key %q, want none", key)
	}
}

func TestCloudMetadataServiceCanBeDisabled(t *testing.T) {
	requests := mockMetadataService(t, http.NotFound)
	t.Setenv("AWS_EC2_METADATA_DISABLED", "True")
	if key := mustGetAccessKeyID(t, credentials.New(defaultCredentialChain())); key != "" || requests.Load() != 0 {
		t.Errorf("GetWithContext() with the metadata service disabled returned key %q after %d requests, want no key and no request", key, requests.Load())
	}
}

func TestCredentialFilesAreFoundWithoutHOME(t *testing.T) {
	for _, c := range []struct {
		name  string
		files []string // each file contains its own name as the access key
		env   string   // variable that selects the file "other"
		want  string
	}{
		{"credentials file", []string{"credentials", "config"}, "", "credentials"},
		{"config file", []string{"config"}, "", "config"},
		{"other credentials file", []string{"credentials", "config", "other"}, "AWS_SHARED_CREDENTIALS_FILE", "other"},
		{"other config file", []string{"config", "other"}, "AWS_CONFIG_FILE", "other"},
		{"credentials file and other config file", []string{"credentials", "other"}, "AWS_CONFIG_FILE", "credentials"},
		{"HOME overrides the user database", []string{"credentials"}, "HOME", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			mockMetadataService(t, http.NotFound)
			home := t.TempDir()
			currentUser = func() (*user.User, error) { return &user.User{HomeDir: home}, nil }
			t.Cleanup(func() { currentUser = user.Current })
			for _, name := range []string{"HOME", "AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE", "AWS_PROFILE"} {
				t.Setenv(name, "")
			}
			dir := filepath.Join(home, ".aws")
			if c.env != "" {
				t.Setenv(c.env, filepath.Join(dir, "other"))
			}
			for _, name := range c.files {
				text := "[default]\naws_access_key_id = " + name + "\naws_secret_access_key = dummy\n"
				if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600)); err != nil {
					t.Fatal(err)
				}
			}
			if key := mustGetAccessKeyID(t, credentials.New(defaultCredentialChain())); key != c.want {
				t.Errorf("GetWithContext() returned key %q, want %q", key, c.want)
			}
		})
	}
}
