package e2e

import (
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/harness/raftlock"
	"llmos/test/harness/rig"
)

// TestSetupGuideBuildsThreeHostCluster runs the foreground commands of the cluster setup page on
// loopback addresses.
func TestSetupGuideBuildsThreeHostCluster(t *testing.T) {
	raftlock.Acquire(t)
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
	for _, b := range readExamples(t, "docs/admin/high-availability.md", "foreground") {
		host := b.Attributes["host"]
		for _, line := range strings.Split(strings.TrimSpace(b.Text), "\n") {
			subcommand := strings.Fields(line)[1]
			s.env = append(append([]string{}, base...), "LLMOS_DATA_DIR="+filepath.Join(shared, host, subcommand))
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
				tokens["$USER_TOKEN"] = s.createToken(local)
			case strings.Contains(line, "token create"):
				role := line[strings.LastIndex(line, " ")+1:]
				tokens[role+".token"] = writeTokenFile(t, s.createToken(local))
			case strings.HasPrefix(line, "llmos server") || strings.HasPrefix(line, "llmos agent"):
				s.startBackground(local, host)
				if strings.Contains(line, "--bootstrap") {
					s.waitForOutput(bin+"/llmos status", "leader")
				}
				if strings.Contains(line, "llmos server --listen") { // a token works once, so the next server needs a new one
					s.waitForOutput(bin+"/llmos status", strings.Fields(addresses.Replace(strings.TrimPrefix(line, "llmos server --listen ")))[0])
					tokens["server.token"] = writeTokenFile(t, s.createToken(bin+"/llmos token create --role server"))
				}
			case line == "llmos nodes":
				s.waitForOutput(local, "ready")
			default:
				s.run(local)
			}
		}
	}
}

// createToken runs a command that creates a join token, and extracts the token from its output.
func (s *shell) createToken(line string) (token string) {
	s.t.Helper()
	for _, word := range strings.Fields(s.run(line)) {
		if strings.HasPrefix(word, "llmos1.") {
			return word
		}
	}
	s.t.Fatalf("%s printed no token, want one", line)
	return ""
}
