package objstore

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestAnonymousBucketAccessDoesNotSendHostCredentials(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "AKIDNODE")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "node-secret")
	var authorization string
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		authorization = r.Header.Get("Authorization")
		w.WriteHeader(http.StatusForbidden)
	}))
	defer service.Close()
	location := "s3://team/data?region=us-east-1&endpoint=" + service.URL
	open := func(location string) *ExternalBucket {
		address, err := ParseExternalAddress(location)
		if err != nil {
			t.Fatal(err)
		}
		bucket, err := OpenExternalBucket(address, http.DefaultTransport)
		if err != nil {
			t.Fatal(err)
		}
		return bucket
	}
	public, private := open(location+"&anonymous=true"), open(location)
	own, err := Open(location)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		signed bool
		get    func() error
	}{
		{false, func() error { _, err := public.Get(t.Context(), "data", 0, -1, ""); return err }},
		{true, func() error { _, err := private.Get(t.Context(), "data", 0, -1, ""); return err }},
		{true, func() error { _, err := own.Get(t.Context(), "file", 0, -1); return err }},
	} {
		authorization = "nothing was asked"
		if err := c.get(); !errors.Is(err, ErrForbidden) {
			t.Errorf("Get() returned %v, want ErrForbidden", err)
		}
		if (authorization != "") != c.signed {
			t.Errorf("the S3 service received the Authorization header %q, want signed = %v", authorization, c.signed)
		}
	}
}

func TestExternalStorageURLsAreParsed(t *testing.T) {
	for address, want := range map[string]ExternalAddress{
		"s3://b":                                   {Bucket: "b"},
		"S3://user:secret@b?region=r":              {Bucket: "b", region: "r"},
		"s3://b/hour=10%3A00/100%/":                {Bucket: "b", Key: "hour=10%3A00/100%/"},
		"s3://b/why?/a#1?endpoint=http://h:1":      {Bucket: "b", Key: "why?/a#1", endpoint: "http://h:1"},
		"s3://b/page?id=1?region=r&anonymous=true": {Bucket: "b", Key: "page?id=1", region: "r", Anonymous: true},
	} {
		if got, err := ParseExternalAddress(address); err != nil || got != want {
			t.Errorf("ParseExternalAddress(%q) = %#v, %v, want %#v", address, got, err, want)
		}
	}
	for address, want := range map[string]string{
		"s3:///k":                "the S3 address has no valid bucket name",
		"s3://b/k?endpont=h":     `s3://b/k has the unknown option "endpont"`,
		"s3://b/k?anonymous=yes": `the option anonymous of s3://b/k has the invalid value "yes"`,
	} {
		if _, err := ParseExternalAddress(address); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("ParseExternalAddress(%q) returned %v, want %s", address, err, want)
		}
	}
}

func TestCanceledListingReturnsError(t *testing.T) {
	bucket, err := OpenExternalBucket(ExternalAddress{Bucket: "team", Anonymous: true, endpoint: "http://127.0.0.1:1"}, http.DefaultTransport)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var last error
	for _, last = range bucket.List(ctx, "") {
	}
	if !errors.Is(last, context.Canceled) {
		t.Errorf("List() with a canceled context returned %v, want context.Canceled", last)
	}
}
