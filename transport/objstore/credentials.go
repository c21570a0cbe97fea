package objstore

import (
	"net/http"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// metadataTimeout limits one request to the EC2 metadata service. Many networks outside EC2 drop
	// these requests. The value exceeds the S3 client's limit of 1 second for an IMDSv2 token, after
	// which the client uses IMDSv1.
	metadataTimeout = 2 * time.Second
	// credentialSearchInterval is the time between searches on a host that has no credentials.
	credentialSearchInterval = time.Minute
)

// currentUser is a variable for tests.
var currentUser = user.Current

// defaultCredentialChain returns the standard S3 credential chain: environment variables, the files
// in ~/.aws and the IAM role.
func defaultCredentialChain() *credentialChain { return newCredentialChain(metadataTimeout, time.Now) }

// credentialChain is a credentials.Chain that remembers an empty result. A plain chain repeats its
// search before every request. credentials.Credentials serializes all calls.
type credentialChain struct {
	credentials.Chain
	now        func() time.Time
	everFound  bool
	nextSearch time.Time
	foundNone  atomic.Bool // the last search found no credentials
}

func newCredentialChain(metadataTimeout time.Duration, now func() time.Time) *credentialChain {
	providers := append([]credentials.Provider{&credentials.EnvAWS{}, &credentials.EnvMinio{}}, fileProviders()...)
	switch {
	case os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE")+os.Getenv("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")+os.Getenv("AWS_CONTAINER_CREDENTIALS_FULL_URI") != "":
		providers = append(providers, &credentials.IAM{}) // These roles do not use the metadata service.
	case !strings.EqualFold(os.Getenv("AWS_EC2_METADATA_DISABLED"), "true"):
		providers = append(providers, &credentials.IAM{
			Endpoint: strings.TrimSuffix(os.Getenv("AWS_EC2_METADATA_SERVICE_ENDPOINT"), "/"),
			Client:   &http.Client{Timeout: metadataTimeout, Transport: &http.Transport{DisableKeepAlives: true}},
		})
	}
	return &credentialChain{Chain: credentials.Chain{Providers: providers}, now: now}
}

// fileProviders returns the providers that read the AWS credentials file and the AWS config file.
// The S3 client locates ~/.aws only through HOME, which systemd does not set for a unit without
// User=. In that case, the home directory comes from the user database.
func fileProviders() []credentials.Provider {
	providers := []credentials.Provider{&credentials.FileAWSCredentials{}}
	if _, err := os.UserHomeDir(); err == nil {
		return providers
	}
	self, err := currentUser()
	if err != nil || self.HomeDir == "" {
		return providers
	}
	// The credentials file takes precedence over the config file.
	if os.Getenv("AWS_SHARED_CREDENTIALS_FILE") == "" {
		providers = []credentials.Provider{&credentials.FileAWSCredentials{Filename: filepath.Join(self.HomeDir, ".aws", "credentials")}, providers[0]}
	}
	if os.Getenv("AWS_CONFIG_FILE") == "" {
		providers = append(providers, &credentials.FileAWSCredentials{Filename: filepath.Join(self.HomeDir, ".aws", "config")})
	}
	return providers
}

// RetrieveWithCredContext implements credentials.Provider. A failed refresh or a canceled search is
// not remembered, so that the next request searches again.
func (c *credentialChain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := c.Chain.RetrieveWithCredContext(cc)
	found := value.AccessKeyID != "" || value.SecretAccessKey != ""
	c.everFound = c.everFound || found
	c.foundNone.Store(!found)
	if canceled := cc != nil && cc.Context != nil && cc.Context.Err() != nil; !canceled {
		c.nextSearch = c.now().Add(credentialSearchInterval)
	}
	return value, err
}

// IsExpired implements credentials.Provider.
func (c *credentialChain) IsExpired() bool {
	if c.everFound {
		return c.Chain.IsExpired()
	}
	return !c.now().Before(c.nextSearch)
}
