package e2e

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"llmos/test/manual"
	"llmos/test/rig"
)

// TestSetupGuideBuildsThreeHostCluster runs the foreground commands of the cluster setup page on
// loopback addresses.
func TestSetupGuideBuildsThreeHostCluster(t *testing.T) {
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	third := 10 + os.Getpid()%200
	self, err := user.Current() // The current user replaces the page's task user, because the test creates no Unix users.
	if err != nil {
		t.Fatal(err)
	}
	addresses := strings.NewReplacer("10.0.0.", fmt.Sprintf("127.7.%d.", third), "--user train", "--user "+self.Username)
	shared := t.TempDir()
	s := newShell(t)
	base := s.env
	tokens := map[string]string{}
	for _, b := range testBlocks(t, "docs/admin/high-availability.md", "foreground") {
		host := b.Attributes["host"]
		for _, line := range strings.Split(strings.TrimSpace(b.Text), "\n") {
			verb := strings.Fields(line)[1]
			s.env = append(append([]string{}, base...), "LLMOS_DATA_DIR="+filepath.Join(shared, host, verb))
			if host == "laptop" { // The laptop is another user's machine, which has no credentials yet.
				s.env = append(s.env, "HOME="+filepath.Join(shared, "laptop"))
			}
			local := addresses.Replace(strings.Replace(line, "llmos ", bin+"/llmos ", 1))
			local = strings.ReplaceAll(local, "/srv/shared", shared)
			for name, token := range tokens {
				local = strings.ReplaceAll(local, name, token)
			}
			switch {
			case strings.Contains(line, "token create --for"):
				tokens["$USER_TOKEN"] = s.token(local)
			case strings.Contains(line, "token create"):
				role := line[strings.LastIndex(line, " ")+1:]
				tokens[role+".token"] = tokenFile(t, s.token(local))
			case strings.HasPrefix(line, "llmos server") || strings.HasPrefix(line, "llmos agent"):
				s.background(local, host)
				if strings.Contains(line, "--bootstrap") {
					s.until(bin+"/llmos status", "leader")
				}
				if strings.Contains(line, "llmos server --listen") { // a token works once, so the next server needs a new one
					s.until(bin+"/llmos status", strings.Fields(addresses.Replace(strings.TrimPrefix(line, "llmos server --listen ")))[0])
					tokens["server.token"] = tokenFile(t, s.token(bin+"/llmos token create --role server"))
				}
			case line == "llmos nodes":
				s.until(local, "ready")
			default:
				s.run(local)
			}
		}
	}
}

// testBlocks returns the blocks of a page that have the attribute test=name.
func testBlocks(t *testing.T, path, name string) []manual.Block {
	t.Helper()
	page, err := manual.Read(path)
	if err != nil {
		t.Fatal(err)
	}
	blocks := slices.DeleteFunc(page.Blocks, func(b manual.Block) bool { return b.Attributes["test"] != name })
	if len(blocks) == 0 {
		t.Fatalf("%s has no block with the attribute test=%s", path, name)
	}
	return blocks
}

// token runs a command that creates a join token, and extracts the token from its output.
func (s *shell) token(line string) string {
	s.t.Helper()
	for _, word := range strings.Fields(s.run(line)) {
		if strings.HasPrefix(word, "llmos1.") {
			return word
		}
	}
	s.t.Fatalf("%s printed no token", line)
	return ""
}
