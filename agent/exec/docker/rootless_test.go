package docker

import "testing"

func TestRootlessUserMapNeedsPodman4_3(t *testing.T) {
	for about, want := range map[RuntimeVersion]bool{
		{Kind: "podman", Version: "4.3.1"}:     true,
		{Kind: "podman", Version: "5.0.0-dev"}: true,
		{Kind: "podman", Version: "4.2.0"}:     false,
		{Kind: "podman", Version: "3.4.4"}:     false,
		{Kind: "podman"}:                       false,
		{Kind: "docker", Version: "27.1.0"}:    false,
	} {
		if got := (&Client{version: about}).SupportsKeepID(); got != want {
			t.Errorf("SupportsKeepID() for %+v = %v, want %v", about, got, want)
		}
	}
}
