package objstore

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// optionsPattern matches the options at the end of an address. It also matches unknown names, so
// that a misspelled endpoint is rejected instead of being sent to Amazon S3 as part of the key.
var optionsPattern = lazyregexp.New(`\?[A-Za-z_-]+=[^?]*$`)

// ExternalAddress is a parsed address of the form s3://BUCKET/KEY?OPTION=VALUE&OPTION=VALUE.
type ExternalAddress struct {
	Bucket    string
	Key       string // key or key prefix; literal, as in the AWS CLI
	Anonymous bool   // send requests without this host's credentials

	endpoint, region string
}

// ObjectID identifies the object with the given key in the address's bucket, together with the
// service and the kind of access.
func (a ExternalAddress) ObjectID(key string) string {
	return fmt.Sprintf("%q %q %q %t", a.endpoint, a.Bucket, key, a.Anonymous)
}

// IsExternalAddress reports whether address has the scheme s3.
func IsExternalAddress(address string) bool {
	scheme, _, found := strings.Cut(address, "://")
	return found && strings.EqualFold(scheme, "s3")
}

// ParseExternalAddress parses an s3:// address. The address is not a URL: the characters "%", "#"
// and "?" can be part of the key. Errors are faults.
func ParseExternalAddress(address string) (ExternalAddress, error) {
	const hint = "use s3://BUCKET/PREFIX?endpoint=https://HOST:PORT"
	if !IsExternalAddress(address) {
		return ExternalAddress{}, invalidArgumentError("the address does not start with s3://").Hint(hint)
	}
	query := optionsPattern().FindString(address)
	bucket, key, _ := strings.Cut(address[len("s3://"):len(address)-len(query)], "/")
	a := ExternalAddress{Bucket: bucket[strings.LastIndexByte(bucket, '@')+1:], Key: key}
	if a.Bucket == "" || strings.ContainsAny(a.Bucket, "?#") {
		return ExternalAddress{}, invalidArgumentError("the S3 address has no valid bucket name").Hint(hint)
	}
	options, err := url.ParseQuery(strings.TrimPrefix(query, "?"))
	if err != nil {
		return ExternalAddress{}, invalidArgumentError("the options of %s are invalid: %w", a, err).Hint(hint)
	}
	for name := range options {
		switch value := options.Get(name); name {
		case "endpoint":
			a.endpoint = value
		case "region":
			a.region = value
		case "anonymous":
			if a.Anonymous, err = strconv.ParseBool(value); err != nil {
				return ExternalAddress{}, invalidArgumentError("the option anonymous of %s has the invalid value %q", a, value).Hint("use anonymous=true")
			}
		default:
			return ExternalAddress{}, invalidArgumentError("%s has the unknown option %q", a, name).
				Hint("the options are endpoint, region and anonymous; if the question mark is part of the key, append ?region=REGION")
		}
	}
	return a, nil
}

// String returns the address without its options.
func (a ExternalAddress) String() string {
	if a.Key == "" {
		return "s3://" + a.Bucket
	}
	return "s3://" + a.Bucket + "/" + a.Key
}
