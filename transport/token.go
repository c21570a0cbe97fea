package transport

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base32"
	"encoding/hex"
	"fmt"
	"log/slog"
	"strings"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

const (
	tokenVersion        = "llmos1"
	tokenIDPrefix       = "t-"
	tokenParts          = 5
	maxTokenBytes       = 512 // length limit for a token's text form
	tokenSecretBytes    = 20  // length of a newly generated secret
	minTokenSecretBytes = 16  // shortest accepted secret
	maxTokenSecretBytes = 64
	tokenIDBytes        = 6 // random bytes in a token ID
)

// tokenEncoding encodes pins and secrets. The alphabet needs no shell quoting, and a double click
// selects a whole encoded value.
var tokenEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// Token is a join token. The text form is llmos1.<cluster id>.<pin>.<token id>.<secret>, with the
// pin and secret in lowercase base32.
type Token struct {
	ClusterID string
	CAPin     [sha256.Size]byte // fingerprint of the cluster's CA; see ComputeCAPin
	ID        string
	Secret    []byte // 16 to 64 random bytes
}

// ComputeCAPin returns the SHA-256 hash of the CA's public key (SubjectPublicKeyInfo). The pin
// stays valid when the CA certificate is renewed with the same key.
func ComputeCAPin(ca *x509.Certificate) [sha256.Size]byte {
	return sha256.Sum256(ca.RawSubjectPublicKeyInfo)
}

// NewToken returns a token with a random ID and secret for the given cluster and CA.
func NewToken(clusterID string, ca *x509.Certificate) (Token, error) {
	random := make([]byte, tokenIDBytes+tokenSecretBytes)
	if _, err := rand.Read(random); err != nil {
		return Token{}, fmt.Errorf("cannot generate a token: %w", err)
	}
	return Token{ClusterID: clusterID, CAPin: ComputeCAPin(ca), ID: tokenIDPrefix + hex.EncodeToString(random[:tokenIDBytes]),
		Secret: random[tokenIDBytes:]}, nil
}

// String returns the token's text form, including the secret.
func (t Token) String() string {
	return strings.Join([]string{tokenVersion, t.ClusterID, tokenEncoding.EncodeToString(t.CAPin[:]), t.ID,
		tokenEncoding.EncodeToString(t.Secret)}, ".")
}

// LogValue returns only the token ID, which keeps the secret out of logs.
func (t Token) LogValue() slog.Value { return slog.StringValue(t.ID) }

// ParseToken parses a token's text form. An error is a fault that names the invalid part and never
// includes the secret.
func ParseToken(text string) (Token, error) {
	text = strings.TrimSpace(text)
	if text == "" {
		return Token{}, invalidTokenError("the token is empty")
	}
	if len(text) > maxTokenBytes {
		return Token{}, invalidTokenError("the token is %d bytes long; the limit is %d", len(text), maxTokenBytes)
	}
	parts := strings.Split(text, ".")
	if parts[0] != tokenVersion {
		return Token{}, invalidTokenError("the token does not start with \"%s.\"", tokenVersion)
	}
	if len(parts) != tokenParts {
		return Token{}, invalidTokenError("the token has %d dot-separated parts, expected %d", len(parts), tokenParts)
	}
	t := Token{ClusterID: parts[1], ID: parts[3]}
	if err := validateID("cluster ID", t.ClusterID); err != nil {
		return Token{}, invalidTokenError("%v", err)
	}
	if err := validateID("token ID", t.ID); err != nil {
		return Token{}, invalidTokenError("%v", err)
	}
	pin, ok := decodeCanonicalBase32(parts[2])
	if !ok || len(pin) != len(t.CAPin) {
		return Token{}, invalidTokenError("the third part is not a valid CA fingerprint")
	}
	copy(t.CAPin[:], pin)
	if t.Secret, ok = decodeCanonicalBase32(parts[4]); !ok {
		return Token{}, invalidTokenError("the secret is truncated or contains invalid characters")
	}
	if len(t.Secret) < minTokenSecretBytes || len(t.Secret) > maxTokenSecretBytes {
		return Token{}, invalidTokenError("the secret is %d bytes long, expected %d to %d", len(t.Secret), minTokenSecretBytes, maxTokenSecretBytes)
	}
	return t, nil
}

// decodeCanonicalBase32 decodes s and rejects non-canonical encodings, so that each token has
// exactly one text form.
func decodeCanonicalBase32(s string) ([]byte, bool) {
	b, err := tokenEncoding.DecodeString(s)
	return b, err == nil && tokenEncoding.EncodeToString(b) == s
}

func invalidTokenError(format string, args ...any) error {
	return fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid join token: "+format, args...).
		Hint("copy the whole token from the output of llmos token create")
}
