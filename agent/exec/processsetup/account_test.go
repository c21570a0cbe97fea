package processsetup

import (
	"os"
	"strings"
	"testing"
)

// TestUnixAccountLookupFindsUserOrReturnsError looks up users by name and by UID. An unknown user must
// yield an error and not a nil account, which would run the task as the agent's user.
func TestUnixAccountLookupFindsUserOrReturnsError(t *testing.T) {
	if a := ResolveAccount("", "gpu-1"); a != nil || a.Credential() != nil {
		t.Errorf("ResolveAccount(\"\") = %+v, want nil", a)
	}
	if a := ResolveAccount("nobody-of-that-name", "gpu-1"); !strings.Contains(a.Error, `user "nobody-of-that-name" does not exist on node gpu-1`) {
		t.Errorf("ResolveAccount() for an unknown user = %+v, want an error that the user does not exist on gpu-1", a)
	}
	if os.Geteuid() != 0 {
		t.Skip("only root runs tasks as others")
	}
	for _, name := range []string{"daemon", "1"} { // The user daemon has UID 1 on common Linux distributions.
		if c := ResolveAccount(name, "gpu-1").Credential(); c == nil || c.Uid != 1 || c.Gid != 1 || len(c.Groups) == 0 {
			t.Errorf("Credential() for user %s = %+v, want UID 1, GID 1 and groups", name, c)
		}
	}
}

func TestLookupUserDoesNotMistakeOtherNumbersForRoot(t *testing.T) {
	for _, name := range []string{"4294967296", "+0"} {
		if u, err := LookupUser(name); err == nil {
			t.Errorf("LookupUser(%q) returned user %s, want an error", name, u.Username)
		}
	}
}
