package slurmcli

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"llmos/proto/slurm"
)

// CheckScript describes how llmos treats each option of the script at path. name is the script's name
// in the lines. ok is false if llmos would reject the script or one of its steps.
func CheckScript(name, path string) (lines []string, ok bool) {
	script, err := readScriptFile(path)
	if err != nil {
		return []string{fmt.Sprintf("%s: rejected: %v", name, err)}, false
	}
	header, ok := slurm.ReadHeader(script), true
	for _, d := range slices.Concat(header.Directives, slurm.ReadSteps(script)) {
		for _, s := range d.Settings {
			lines = append(lines, strings.TrimSpace(fmt.Sprintf("%s:%d: --%s: %s. %s", name, d.Line, s.Name, s.Support, s.Note)))
			ok = ok && s.Support != slurm.Rejected
		}
		if d.Err != nil {
			lines, ok = append(lines, fmt.Sprintf("%s:%d: rejected: %v", name, d.Line, d.Err)), false
		}
	}
	for _, line := range header.LateLines {
		lines = append(lines, fmt.Sprintf("%s:%d: no effect. The line follows the script's first command.", name, line))
	}
	if v, err := header.Values(); err == nil {
		c := &command{kind: slurm.Sbatch, now: time.Now()}
		if _, _, err := c.newSpec(v, header.Fields); err != nil {
			lines, ok = append(lines, fmt.Sprintf("%s: rejected: %v", name, err)), false
		}
	}
	if ok {
		lines = append(lines, name+": llmos accepts the script")
	}
	return lines, ok
}
