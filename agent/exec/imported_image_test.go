package exec

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestImageUserHasTheGroupsAndHomeThatDockerGives(t *testing.T) {
	root := t.TempDir()
	if err := os.Mkdir(filepath.Join(root, "etc"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{
		"etc/passwd": "root:x:0:0::/root:\nsolo:x:7:7:::\ntwin:x:7:8::/twin:\n",
		"etc/group":  "wheel:x:10:root\nstaff:x:50:\n",
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	for user, want := range map[string]string{
		"":           `0:0 [0 10] "/root"`,
		"root:staff": `0:50 [50] "/root"`,
		"solo":       `7:7 [7] ""`,
		"twin":       `7:8 [8] ""`,
		"42":         `42:0 [0] "/"`,
	} {
		var spec Spec
		home, err := spec.chooseImageUser(root, user)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%d:%d %v %q", spec.Account.UID, spec.Account.GID, spec.Account.Groups, home); got != want {
			t.Errorf("USER %q runs as %s, want %s", user, got, want)
		}
	}
}
