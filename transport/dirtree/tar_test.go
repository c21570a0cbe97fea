package dirtree

import (
	"bytes"
	"os/exec"
	"testing"
)

func TestTarProgramRestoresModesAndTimes(t *testing.T) {
	source := createTree(t, map[string]string{"team/a": "1", "tmp/b": "2"})
	runScript(t, source, "chmod 2775 team; chmod 1777 tmp; ln team/a same; ln -s tmp link; touch -d @1000.75 tmp/b")
	tree := read(t, hash(t, list(t, source)))
	var archive bytes.Buffer
	mustSucceed(t, tree.WriteTar(&archive))
	dest := tempDir(t)
	untar := exec.Command("tar", "-xp", "--strip-components=1", "-C", dest)
	untar.Stdin = &archive
	mustSucceed(t, untar.Run())
	checkCopy(t, dest, source)
}
