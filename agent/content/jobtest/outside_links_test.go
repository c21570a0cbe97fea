package jobtest

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"
)

func TestOutsideLinksAreRestoredAsText(t *testing.T) {
	for _, onDemand := range []bool{false, true} {
		t.Run(fmt.Sprint("on demand ", onDemand), func(t *testing.T) {
			outside := t.TempDir()
			failOnError(t, os.WriteFile(filepath.Join(outside, "vocab.txt"), []byte("words"), 0o644))
			links := map[string]string{
				"step-1/directory": outside,
				"step-1/file":      filepath.Join(outside, "vocab.txt"),
				"step-1/dangling":  filepath.Join(outside, "missing"),
				"step-1/relative":  "../../tokenizer",
			}
			j := newShardedJob(t, onDemand, 2, outSpec())
			for name, target := range links {
				j.tasks[0].files.link(target, ".new/"+filepath.Base(name))
			}
			// The other rank has a file below the path of a link.
			j.tasks[1].files.writeWholeFile(".new/directory/planted.dat", shardContent(1, 1))
			j.save(1, 0, 1)
			j.crash()
			j.startAttempt()
			j.checkFiles(j.tasks[0].files.dir, shardsOf(2, 1), links)
			j.checkFiles(j.tasks[0].dirs().ResumeDir(), shardsOf(2, 1), links)

			j.save(2, 0, 1) // the keepers store the restored links again
			j.crash()
			j.startAttempt()
			j.checkFiles(j.tasks[0].files.dir, shardsOf(2, 1, 2), links)
			if got := readTree(t, outside); !maps.Equal(got, map[string]string{"vocab.txt": "words"}) {
				t.Errorf("the target of the links has %q, want only the unchanged vocab.txt", got)
			}
		})
	}
}
