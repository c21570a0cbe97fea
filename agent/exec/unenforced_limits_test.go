package exec

import (
	"strings"
	"testing"
)

func TestSandboxWarningsNameMissingKernelFeatures(t *testing.T) {
	for _, c := range []struct {
		mountNamespaces, landlock, scopes bool
		cause                             string
	}{
		{true, true, false, "the kernel's Landlock is too old"},
		{true, false, false, "the kernel has no Landlock"},
		{false, true, true, "the agent cannot create mount namespaces"},
	} {
		if got := sandboxWarnings(c.mountNamespaces, c.landlock, c.scopes); len(got) != 1 || !strings.Contains(got[0], c.cause) {
			t.Errorf("%+v: got %q", c, got)
		}
	}
	if got := sandboxWarnings(true, true, true); len(got) > 0 {
		t.Errorf("a host with all features has the warnings %q", got)
	}
}
