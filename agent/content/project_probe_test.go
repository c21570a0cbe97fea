package content

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"llmos/agent/taskenv"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

func TestDirectoryProbeDoesNotRevealPrivateNames(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	host, token := t.TempDir(), strings.Repeat("ab", taskconventions.ProbeTokenBytes)
	err := errors.Join(os.Chmod(filepath.Dir(host), 0o755), os.Chmod(host, 0o755), os.MkdirAll(host+"/data/name1", 0o755), os.MkdirAll(host+"/private/name1", 0o700))
	for dir, mode := range map[string]os.FileMode{"/public": 0o755, "/home": 0o700} {
		err = errors.Join(err, os.Mkdir(host+dir, mode), os.WriteFile(host+dir+"/"+taskconventions.ProbeFilePrefix+token, nil, 0o644))
		for _, name := range []string{"private/name1", "private/name2", "data/name1", "data/name2"} {
			link := host + dir + "/" + name
			err = errors.Join(err, os.MkdirAll(filepath.Dir(link), 0o755), os.Symlink(host+"/"+name+"/../.."+dir, link))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	access := taskenv.Site{PrivatePaths: []string{host + "/data"}}.PublicFileAccess()
	probe := func(path, token string) pb.DirectorySharing {
		return probeDirectory(access, &pb.DirectoryProbe{Path: host + path, Token: token})
	}
	for _, dir := range []string{"/public", "/home"} {
		if got := probe(dir, token); got != pb.DirectorySharing_DIRECTORY_SHARING_SHARED {
			t.Errorf("probing %s returned %v, want SHARED", dir, got)
		}
	}
	for _, parent := range []string{"/private", "/data", "/public/private", "/public/data", "/home/private", "/home/data"} {
		for _, rest := range []string{"", "/" + strings.Repeat("x", 300), "/../../public"} {
			for _, token := range []string{token, ""} {
				if found, missing := probe(parent+"/name1"+rest, token), probe(parent+"/name2"+rest, token); found != missing {
					t.Errorf("probing %s/NAME%.20s with token %q returned %v for an existing name and %v for a missing name, want the same result", parent, rest, token, found, missing)
				}
			}
		}
	}
}
