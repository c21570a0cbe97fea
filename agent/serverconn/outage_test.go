package serverconn

import (
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"testing"
)

// TestTroubleshootingHintDependsOnConnectionError checks that the hint for a certificate error is to get a
// new join token, and that the hint for other errors is to check the server addresses.
func TestTroubleshootingHintDependsOnConnectionError(t *testing.T) {
	for _, c := range []struct {
		err  error
		want string
	}{
		{fmt.Errorf("handshake: %w", x509.UnknownAuthorityError{}), "llmos token create --role agent"},
		{errors.New("connection error: desc = \"error reading server preface: remote error: tls: bad certificate\""), "llmos token create --role agent"},
		{errors.New("connection refused"), "--join HOST:PORT"},
		{nil, "--join HOST:PORT"},
	} {
		if message := (&OutageTracker{err: c.err}).recoveryHint(); !strings.Contains(message, c.want) {
			t.Errorf("recoveryHint() after %v = %q, want it to contain %q", c.err, message, c.want)
		}
	}
}
