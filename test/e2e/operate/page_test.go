// Package operate runs the commands of docs/operate.md as they stand, on servers and an agent that are real processes.
//
// Each host of the page is a loopback address and a folder. What a test has not, systemd and a package manager, is taken by
// stand-ins on the PATH (standin_test.go) and by the room that starts and ends processes in their place (room_test.go).
package operate

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"llmos/test/rig"
)

const page = "docs/operate.md"

// scenes is what happens before the commands of a section, by its heading.
var scenes = map[string]func(*room){
	"Install":                                nothing,
	"Upgrade":                                nothing,
	"Back up":                                nothing,
	"Watch":                                  nothing,
	"Who did what":                           nothing,
	"Replace the cluster's keys":             nothing,
	"Replace a server":                       func(r *room) { r.allVote(); r.lose("10.0.0.3") },
	"Two of three servers are lost for good": func(r *room) { r.lose("10.0.0.2"); r.lose("10.0.0.4") },
	"All servers are lost":                   func(r *room) { r.lose("10.0.0.1") },
}

func nothing(*room) {}

// tells is what the commands of a section have to say, by its heading.
var tells = map[string]*regexp.Regexp{
	"Install":                                regexp.MustCompile(`(?s)10\.0\.0\.1:7300.*10\.0\.0\.2:7300.*10\.0\.0\.3:7300.* ready `),
	"Upgrade":                                regexp.MustCompile(`state version \d`),
	"Watch":                                  regexp.MustCompile(`(?m)^llmos_server_applied_index [1-9]`),
	"Replace the cluster's keys":             regexp.MustCompile(`(?s)ca would be rotated.*gossip is being rotated.*FINGERPRINT`),
	"Who did what":                           regexp.MustCompile(`SubmitJob`),
	"Two of three servers are lost for good": regexp.MustCompile(`goes on alone`),
	"All servers are lost":                   regexp.MustCompile(`(?s)is restored.*the cluster places work again`),
}

// block is a fenced piece of shell, with the hosts that it is typed on, one after the other.
type block struct {
	section string
	line    int
	hosts   []string
	text    string
}

var fence = regexp.MustCompile("^```(\\w*)(?: host=([0-9.,]+))?$")

// blocks reads the commands of the page. Blocks in another language than a shell's are files.
func blocks(text string) (out []block, err error) {
	section, language := "", ""
	for i, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		opens := fence.FindStringSubmatch(line)
		switch {
		case language == "" && opens != nil:
			if language = opens[1]; language == "" {
				language = "bash"
			}
			if language == "bash" {
				hosts := strings.Split(opens[2], ",")
				if opens[2] == "" {
					hosts = []string{"10.0.0.1"}
				}
				out = append(out, block{section: section, line: i + 2, hosts: hosts})
			}
		case language == "" && strings.HasPrefix(line, "```"):
			return nil, fmt.Errorf("%s:%d: the block begins by %q: write ```bash host=10.0.0.1, with the hosts that it is typed on", page, i+1, line)
		case line == "```":
			language = ""
		case language == "bash":
			out[len(out)-1].text += line + "\n"
		case language == "" && strings.HasPrefix(line, "## "):
			section = strings.TrimPrefix(line, "## ")
		}
	}
	return out, nil
}

// unprepared says what this test lacks for the blocks of a page, and what to add; nil: nothing.
func unprepared(all []block) error {
	used := map[string]bool{}
	for _, b := range all {
		if used[b.section] = true; scenes[b.section] == nil {
			return fmt.Errorf("%s:%d: nobody has said what the commands under %q need. Add that heading to scenes in test/e2e/operate/page_test.go, with what happens before them: "+
				"`nothing`, if the cluster that the page has made so far is enough", page, b.line, b.section)
		}
		for _, m := range path.FindAllStringSubmatch(b.text, -1) {
			known := func(p string) bool { return strings.HasPrefix(m[1], p) }
			if !slices.ContainsFunc(places, known) && !slices.ContainsFunc(shared, known) {
				return fmt.Errorf("%s:%d: nobody has said where %s is in a test. Add its folder to places in test/e2e/operate/room_test.go, or to shared if all hosts see it", page, b.line, m[1])
			}
		}
	}
	for section := range scenes {
		if !used[section] {
			return fmt.Errorf("%s has no commands under %q: take that heading out of scenes in test/e2e/operate/page_test.go", page, section)
		}
	}
	return nil
}

// TestNewBlocksSayWhatToAdd gives the page a block that this test knows nothing of.
func TestNewBlocksSayWhatToAdd(t *testing.T) {
	for text, want := range map[string]string{
		"## Rotate keys\n\n```\nllmos keys\n```\n":             `:4: nobody has said what the commands under "Rotate keys" need. Add that heading to scenes`,
		"## Install\n\n```bash\ncat /etc/passwd\n```\n":        ":4: nobody has said where /etc/passwd is in a test. Add its folder to places",
		"## Install\n\n```sh at 10.0.0.1\nllmos status\n```\n": ":3: the block begins by",
		"## Install\n\n```yaml\nrule_files: []\n```\n":         "has no commands under",
	} {
		all, err := blocks(text)
		if err == nil {
			err = unprepared(all)
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q gives %v, want %s", text, err, want)
		}
	}
}

// TestCommandsOfThePage types the page from its beginning to its end. After each section the cluster runs a new job, and the task that was
// started first has never been stopped.
func TestCommandsOfThePage(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	root, err := rig.Root()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, page))
	if err != nil {
		t.Fatal(err)
	}
	all, err := blocks(string(text))
	if err != nil {
		t.Fatal(err)
	}
	if err := unprepared(all); err != nil {
		t.Fatal(err)
	}
	r := newRoom(t, root)
	for len(all) > 0 {
		section := all[0].section
		end := slices.IndexFunc(all, func(b block) bool { return b.section != section })
		if end < 0 {
			end = len(all)
		}
		scenes[section](r)
		said, last := "", ""
		for _, b := range all[:end] {
			for _, last = range b.hosts {
				said += r.host(last).types(b)
			}
		}
		if want := tells[section]; want != nil && !want.MatchString(said) {
			t.Errorf("%s: the commands under %q do not say what they should, like %s, but:\n%s", page, section, want, said)
		}
		r.host(last).works(section)
		all = all[end:]
	}
}
