package objstore

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// setServiceEnv sets the variables that select the S3 service to the NAME=VALUE pairs in env.
func setServiceEnv(t *testing.T, env string) {
	for _, name := range []string{"AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "AWS_REGION", "AWS_DEFAULT_REGION"} {
		t.Setenv(name, "")
	}
	for pair := range strings.FieldsSeq(env) {
		name, value, _ := strings.Cut(pair, "=")
		t.Setenv(name, value)
	}
}

func TestServiceSelectionPrecedence(t *testing.T) {
	for _, c := range []struct{ env, endpoint, region, wantEndpoint, wantRegion string }{
		{"", "", "", defaultS3Endpoint, ""},
		{"AWS_ENDPOINT_URL=a AWS_DEFAULT_REGION=r", "", "", "a", "r"},
		{"AWS_ENDPOINT_URL=a AWS_ENDPOINT_URL_S3=b AWS_DEFAULT_REGION=r AWS_REGION=s", "", "", "b", "s"},
		{"AWS_ENDPOINT_URL=a AWS_REGION=r", "", "own", "a", "own"},
		{"AWS_ENDPOINT_URL=a AWS_REGION=r", "own", "", "own", ""},
		{"AWS_ENDPOINT_URL=a AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true", "", "", defaultS3Endpoint, ""},
		{"AWS_REGION=eu-west-1", "", "", defaultS3Endpoint, ""},
		{"AWS_REGION=cn-north-1", "", "", defaultS3Endpoint, "cn-north-1"},
		{"AWS_REGION=us-gov-west-1", "", "", defaultS3Endpoint, "us-gov-west-1"},
	} {
		setServiceEnv(t, c.env)
		if endpoint, region := selectService(c.endpoint, c.region); endpoint != c.wantEndpoint || region != c.wantRegion {
			t.Errorf("case %+v: selectService() = %q, %q, want %q, %q", c, endpoint, region, c.wantEndpoint, c.wantRegion)
		}
	}
}

func TestRequestsUseEndpointAndRegionFromEnvironment(t *testing.T) {
	mockMetadataService(t, http.NotFound)
	t.Setenv("AWS_ACCESS_KEY_ID", "dummy")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "dummy")
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !strings.Contains(r.Header.Get("Authorization"), "/moon-1/s3/") {
			w.WriteHeader(http.StatusForbidden)
		}
		w.Header().Set("Last-Modified", "Thu, 01 Jan 2026 00:00:00 GMT")
	}))
	defer service.Close()
	setServiceEnv(t, "AWS_REGION=moon-1 AWS_ENDPOINT_URL="+service.URL)
	store, err := Open("s3://team/logs")
	if err != nil {
		t.Fatal(err)
	}
	if host := store.(*s3Store).core.EndpointURL().String(); host != service.URL {
		t.Fatalf("EndpointURL() = %s, want %s", host, service.URL)
	}
	body, err := store.Get(t.Context(), "file", 0, -1)
	if err != nil {
		t.Fatal(err)
	}
	body.Close()

	setServiceEnv(t, "AWS_ENDPOINT_URL=ftp://user:secret@127.0.0.1")
	const want = "the S3 endpoint in AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL is invalid (hint: set the variable to https://HOST:PORT in the agent's environment)"
	if _, err := Open("s3://team/logs"); fmt.Sprint(err) != want {
		t.Errorf("Open() with an invalid endpoint returned %v, want %s", err, want)
	}
}

func TestDeniedRequestReportsMissingCredentials(t *testing.T) {
	mockMetadataService(t, http.NotFound)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
	defer service.Close()
	for key, want := range map[string]string{
		"":      "read object file in bucket team: access denied: the node has no S3 credentials in the agent's environment, in ~/.aws or from an IAM role",
		"dummy": "read object file in bucket team: access denied: Access Denied.",
	} {
		t.Setenv("AWS_ACCESS_KEY_ID", key)
		t.Setenv("AWS_SECRET_ACCESS_KEY", key)
		store, err := Open("s3://team?region=us-east-1&endpoint=" + service.URL)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := store.Get(t.Context(), "file", 0, -1); !errors.Is(err, ErrForbidden) || err.Error() != want {
			t.Errorf("Get() returned %v, want ErrForbidden with the message %s", err, want)
		}
	}
}
