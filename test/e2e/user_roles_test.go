package e2e

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/cmd/llmos/credentials"
	"llmos/test/harness/rig"
)

// TestUserRolesLimitPermissionsAsDocumented runs the commands of docs/admin/users.md, and then
// checks that each user has only the permissions of their role. The user dave is logged in on the
// host laptop.
func TestUserRolesLimitPermissionsAsDocumented(t *testing.T) {
	skipIfShort(t)
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	s := newShell(t)
	dev := "/llmos dev"
	if os.Geteuid() == 0 { // members' tasks do not run as root
		dev += " --user nobody"
	} else {
		dev += " --trust-queue vision"
	}
	s.startBackground(bin+dev, "dev")
	s.waitForOutput(bin+"/llmos nodes", "ready")
	blocks := readExamples(t, "docs/admin/users.md", "teams")
	work := t.TempDir()
	if err := os.Chmod(filepath.Dir(work), 0o755); err != nil { // tasks use this directory as the user nobody
		t.Fatal(err)
	}
	home := strings.TrimPrefix(s.env[0], "HOME=")
	raw, err := os.ReadFile(filepath.Join(home, ".config", "llmos", "client.json"))
	if err != nil {
		t.Fatal(err)
	}
	var file credentials.ClientConfig
	if err := json.Unmarshal(raw, &file); err != nil || len(file.Servers) == 0 {
		t.Fatalf("cannot read a server address from client.json (error: %v): %s", err, raw)
	}
	s.root, s.env = work, append(s.env, "PATH="+bin+":"+os.Getenv("PATH"), "SERVER="+file.Servers[0])
	script := func(text string) string {
		t.Helper()
		if err := os.WriteFile(filepath.Join(work, "script"), []byte("set -e\n"+text), 0o600); err != nil {
			t.Fatal(err)
		}
		return s.run("sh script")
	}
	for _, b := range blocks {
		commands := strings.ReplaceAll(b.Text, "10.0.0.1:7300", file.Servers[0])
		switch {
		case b.Has("file"):
			s.writeFile(filepath.Join(work, b.Attributes["file"]), b.Text)
		case b.Has("host"): // The block runs on another machine, which does not have the administrator's credentials.
			script("export LLMOS_CLIENT_DIR=" + b.Attributes["host"] + "\n" + commands)
		default:
			script(commands)
		}
	}
	refused := script(`
! LLMOS_CLIENT_DIR=laptop llmos run --queue language -- true
! LLMOS_CLIENT_DIR=laptop llmos drain dev
! LLMOS_CLIENT_DIR=laptop llmos run --queue vision/detection --user root -- true
! LLMOS_TOKEN="$(cat ci.token)" LLMOS_SERVER="$SERVER" llmos user revoke bob
`)
	for _, want := range []string{"dave is not allowed to submit jobs: this requires the role member in queue language", "dave is not allowed to manage nodes", "is not allowed to run as \"root\": choosing a Unix account requires the cluster operator role", "ci is not allowed to administer the cluster"} {
		if !strings.Contains(refused, want) {
			t.Errorf("the forbidden commands printed %q, want text that contains %q", refused, want)
		}
	}
	if out := script(`
LLMOS_CLIENT_DIR=laptop llmos run --queue vision/detection --workdir / --follow -- grep Seccomp: /proc/self/status
llmos run --queue vision/detection --workdir / --follow -- grep Seccomp: /proc/self/status
`); !strings.Contains(out, "Seccomp:\t2") || !strings.Contains(out, "Seccomp:\t0") {
		t.Errorf("the jobs printed %q, want seccomp mode 2 for the member and mode 0 for the administrator", out)
	}
	out := script(`
llmos user revoke ci
! LLMOS_TOKEN="$(cat ci.token)" LLMOS_SERVER="$SERVER" llmos ps
! llmos user role "$(llmos user ls | sed -n 's/ (you).*//p')" viewer --queue vision
llmos user add frank --role admin --as-server "` + "$(dirname \"$(find \"$HOME\" -name ca.key)\")" + `" --server "$SERVER" --quiet > frank.token
LLMOS_CLIENT_DIR=frank llmos login "$(cat frank.token)" --server "$SERVER"
LLMOS_CLIENT_DIR=frank llmos access show
`)
	for _, want := range []string{"revoked all access for ci", "this change would remove your own admin role", "- frank\n", "role: operator"} {
		if !strings.Contains(strings.ReplaceAll(out, "to: [frank]", "- frank\n"), want) {
			t.Errorf("the commands printed %q, want text that contains %q", out, want)
		}
	}
}
