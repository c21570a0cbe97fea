package sandbox

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
)

func TestDockerProfileAddsOnlyRankSyscalls(t *testing.T) {
	var profile struct {
		DefaultAction string
		Syscalls      []struct {
			Names    []string
			Action   string
			Includes struct{ Caps []string }
		}
	}
	if err := json.Unmarshal([]byte(DockerProfile), &profile); err != nil {
		t.Fatal(err)
	}
	if profile.DefaultAction != "SCMP_ACT_ERRNO" {
		t.Errorf("DockerProfile has the default action %s, want SCMP_ACT_ERRNO", profile.DefaultAction)
	}
	sections, title := map[string][]string{}, ""
	for line := range strings.Lines(syscallList) {
		if name := strings.Fields(line)[0]; name[0] == '[' {
			title = name
		} else {
			sections[title] = append(sections[title], name)
		}
	}
	last := len(profile.Syscalls) - 1
	if added := profile.Syscalls[last]; added.Action != "SCMP_ACT_ALLOW" || !slices.Equal(added.Names, sections["[ranks]"]) {
		t.Errorf("the added rule is %+v, want to allow %v", added, sections["[ranks]"])
	}
	for _, rule := range profile.Syscalls[:last] {
		for _, name := range rule.Names {
			if rule.Action == "SCMP_ACT_ALLOW" && rule.Includes.Caps == nil && slices.Contains(sections["[spaces]"], name) && !slices.Contains(sections["[docker]"], name) {
				t.Errorf("DockerProfile allows %s without a capability, want it to require one", name)
			}
		}
	}
}
