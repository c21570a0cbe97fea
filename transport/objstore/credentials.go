package objstore

import (
	"net/http"
	"os"
	"strings"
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

// defaultCredentials returns the standard S3 credential chain: environment variables, the
// credentials file and the IAM role. Expired credentials are refreshed automatically.
func defaultCredentials() *credentials.Credentials {
	return credentials.New(newCredentialChain(metadataTimeout, time.Now))
}

// credentialChain is a credentials.Chain that remembers an empty result. A plain chain repeats its
// search before every request. credentials.Credentials serializes all calls.
type credentialChain struct {
	credentials.Chain
	now        func() time.Time
	everFound  bool
	nextSearch time.Time
}

func newCredentialChain(metadataTimeout time.Duration, now func() time.Time) *credentialChain {
	providers := []credentials.Provider{&credentials.EnvAWS{}, &credentials.EnvMinio{}, &credentials.FileAWSCredentials{}}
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

// RetrieveWithCredContext implements credentials.Provider. A failed refresh or a canceled search is
// not remembered, so that the next request searches again.
func (c *credentialChain) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	value, err := c.Chain.RetrieveWithCredContext(cc)
	c.everFound = c.everFound || value.AccessKeyID != "" || value.SecretAccessKey != ""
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
