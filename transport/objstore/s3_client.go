package objstore

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
)

const defaultS3Endpoint = "https://s3.amazonaws.com"

// s3Client is a client for one bucket.
type s3Client struct {
	core  minio.Core
	name  string           // the bucket's name
	chain *credentialChain // nil if the requests are anonymous by choice
}

// newS3Client returns a client for the bucket of an address. It sets the credentials and the region
// in opts.
func newS3Client(a ExternalAddress, opts minio.Options) (none s3Client, err error) {
	endpoint, region := selectService(a.endpoint, a.region)
	if !strings.Contains(endpoint, "://") {
		endpoint = "https://" + endpoint
	}
	invalid := invalidArgumentError("invalid S3 endpoint %q", endpoint).Hint("use https://HOST:PORT")
	if a.endpoint == "" { // The node's environment may contain a secret.
		invalid = invalidArgumentError("the S3 endpoint in AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL is invalid").Hint("set the variable to https://HOST:PORT in the agent's environment")
	}
	endpointURL, err := url.Parse(endpoint)
	if err != nil || endpointURL.Host == "" || endpointURL.Scheme != "https" && endpointURL.Scheme != "http" || strings.Trim(endpointURL.Path, "/") != "" {
		return none, invalid
	}
	c := s3Client{name: a.Bucket}
	opts.Secure, opts.Region, opts.Creds = endpointURL.Scheme == "https", region, credentials.NewStaticV4("", "", "")
	if !a.Anonymous {
		c.chain = defaultCredentialChain()
		opts.Creds = credentials.New(c.chain)
	}
	if c.core.Client, err = minio.New(endpointURL.Host, &opts); err != nil {
		return none, invalidArgumentError("the S3 endpoint %q is invalid: %w", endpointURL.Host, err).Hint("use https://HOST:PORT")
	}
	return c, nil
}

// selectService completes the endpoint and the region of an address from the standard AWS
// environment variables. If the resulting region is empty, the S3 client requests the bucket's
// region from the service.
func selectService(endpoint, region string) (string, string) {
	if endpoint != "" { // The environment describes another service.
		return endpoint, region
	}
	if !strings.EqualFold(os.Getenv("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"), "true") {
		endpoint = cmp.Or(os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"))
	}
	// The S3 client cannot reach buckets in other regions if the region is set. Therefore, Amazon S3
	// gets the host's region only if the global endpoint cannot locate the buckets.
	if hostRegion := cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION")); endpoint != "" || isSeparatePartition(hostRegion) {
		region = cmp.Or(region, hostRegion)
	}
	return cmp.Or(endpoint, defaultS3Endpoint), region
}

// isSeparatePartition reports whether an AWS region is in China, in GovCloud or in an isolated US
// partition.
func isSeparatePartition(region string) bool {
	return strings.HasPrefix(region, "cn-") || strings.HasPrefix(region, "us-gov-") || strings.HasPrefix(region, "us-iso")
}

// wrapError adds the action and bucket to err. It maps a missing key to ErrNotFound and wraps
// ErrForbidden for HTTP status 403.
func (c *s3Client) wrapError(action string, err error) error {
	switch resp := minio.ToErrorResponse(err); {
	case err == nil:
		return nil
	case resp.Code == minio.NoSuchKey:
		return ErrNotFound
	case resp.StatusCode == http.StatusForbidden && c.chain != nil && c.chain.foundNone.Load():
		err = fmt.Errorf("%w: %w", ErrForbidden, ErrNoCredentials)
	case resp.StatusCode == http.StatusForbidden:
		err = fmt.Errorf("%w: %w", ErrForbidden, err)
	}
	return fmt.Errorf("%s in bucket %s: %w", action, c.name, err)
}
