package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/test/rig"
)

// TestReadmeThreeHosts runs the three-host page on three loopback addresses.
func TestReadmeThreeHosts(t *testing.T) {
	bin, err := rig.BinDir()
	if err != nil {
		t.Fatal(err)
	}
	third := 10 + os.Getpid()%200
	addresses := strings.NewReplacer("10.0.0.", fmt.Sprintf("127.7.%d.", third))
	shared := t.TempDir()
	s := newShell(t)
	base := s.env
	tokens := map[string]string{}
	for _, b := range readmeBlocks(t, s.root) {
		if b.host == "" {
			continue
		}
		for _, line := range b.lines {
			verb := strings.Fields(line)[1]
			s.env = append(append([]string{}, base...), "LLMOS_DATA_DIR="+filepath.Join(shared, b.host, verb))
			if b.host == "laptop" { // somebody else's, with no credentials yet
				s.env = append(s.env, "HOME="+filepath.Join(shared, "laptop"))
			}
			local := addresses.Replace(strings.Replace(line, "llmos ", bin+"/llmos ", 1))
			local = strings.ReplaceAll(local, "/srv/shared", shared)
			for name, token := range tokens {
				local = strings.ReplaceAll(local, name, token)
			}
			switch {
			case strings.Contains(line, "token create"):
				role := line[strings.LastIndex(line, " ")+1:]
				tokens["$"+strings.ToUpper(role)+"_TOKEN"] = s.token(local)
			case strings.HasPrefix(line, "llmos server") || strings.HasPrefix(line, "llmos agent"):
				s.background(local, b.host)
				if strings.Contains(line, "--bootstrap") {
					s.until(bin+"/llmos status", "leader")
				}
				if strings.Contains(line, "llmos server --listen") { // its token is used; the next server needs its own
					s.until(bin+"/llmos status", strings.Fields(addresses.Replace(strings.TrimPrefix(line, "llmos server --listen ")))[0])
					tokens["$SERVER_TOKEN"] = s.token(bin + "/llmos token create --role server")
				}
			case line == "llmos nodes":
				s.until(local, "ready")
			default:
				s.run(local)
			}
		}
	}
}

// token makes a join token as printed for people, and takes it out of the text.
func (s *shell) token(line string) string {
	s.t.Helper()
	for _, word := range strings.Fields(s.run(line)) {
		if strings.HasPrefix(word, "llmos1.") {
			return word
		}
	}
	s.t.Fatalf("README: %s printed no token", line)
	return ""
}
