package slurmcli

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"llmos/agent/slurmnode"
	"llmos/cmd/llmos/shellscan"
	"llmos/proto/slurm"
)

// This file builds the report of "llmos slurm check".

// severity orders findings by their effect on the verdict.
type severity int

const (
	informational severity = iota
	uncertain
	blocking
)

type finding struct {
	line int // 0 for the whole script
	text string
}

// checker collects the findings for one script.
type checker struct {
	job      slurm.Values // nil if the header is invalid
	hasImage bool         // the script sets #LLMOS image
	findings []finding
	seen     map[finding]bool
	worst    severity

	formErrors   []finding    // see addFormErrors
	hasValidForm map[int]bool // by line
}

// CheckScript describes how llmos treats the options and commands of the script at path. name is the
// script's name in the lines. ok is false if llmos would reject the script or one of its commands.
func CheckScript(name, path string) (lines []string, ok bool) {
	script, err := readScriptFile(path)
	if err != nil {
		return []string{fmt.Sprintf("%s: rejected: %v", name, err)}, false
	}
	c := &checker{seen: map[finding]bool{}, hasValidForm: map[int]bool{}}
	c.checkHeader(slurm.ReadHeader(script))
	interpreter := strings.Join(slurm.Interpreter(script), " ")
	if slices.ContainsFunc(strings.Fields(interpreter), isShell) {
		shellscan.Scan(script, c)
		c.addFormErrors()
	} else {
		c.addf(1, uncertain, "not checked: the commands, because %s is not a Bourne shell", interpreter)
	}
	return c.report(name), c.worst != blocking
}

func isShell(program string) bool {
	return slices.Contains([]string{"sh", "bash", "dash", "ksh", "zsh"}, path.Base(program))
}

func (c *checker) addf(line int, level severity, format string, args ...any) {
	text := strings.ReplaceAll(fmt.Sprintf(format, args...), shellscan.Unknown, "...")
	f := finding{line, strings.TrimSpace(text)}
	if !c.seen[f] {
		c.findings = append(c.findings, f)
	}
	c.seen[f] = true
	c.worst = max(c.worst, level)
}

// reject records err if it is not nil.
func (c *checker) reject(line int, err error) {
	if err != nil {
		c.addf(line, blocking, "rejected: %v", err)
	}
}

func (c *checker) describe(line int, s slurm.Setting) {
	level := informational
	if s.Support == slurm.Rejected {
		level = blocking
	}
	c.addf(line, level, "--%s: %s. %s", s.Name, s.Support, s.Note)
}

func (c *checker) checkHeader(header slurm.Header) {
	for _, d := range header.Directives {
		for _, s := range d.Settings {
			c.describe(d.Line, s)
		}
		c.reject(d.Line, d.Err)
	}
	for _, line := range header.LateLines {
		c.addf(line, informational, "no effect. The line follows the script's first command.")
	}
	v, err := header.Values()
	if err != nil {
		return // reported with its directive
	}
	c.hasImage, err = checkJobOptions(v, header.Fields)
	c.reject(0, err)
	if err == nil {
		c.job = v
	}
}

// checkJobOptions validates a job's options, including those that its steps inherit.
func checkJobOptions(v slurm.Values, fields string) (hasImage bool, _ error) {
	sbatch := &command{kind: slurm.Sbatch, now: time.Now()}
	spec, _, err := sbatch.newSpec(maps.Clone(v), fields)
	if err != nil {
		return false, err
	}
	return spec.Roles[0].Image != "", slurmnode.CheckStepOptions(v)
}

func (c *checker) report(name string) (lines []string) {
	slices.SortStableFunc(c.findings, func(a, b finding) int { return cmp.Compare(a.line, b.line) })
	for _, f := range c.findings {
		place := name
		if f.line > 0 {
			place = fmt.Sprintf("%s:%d", name, f.line)
		}
		lines = append(lines, place+": "+f.text)
	}
	switch c.worst {
	case informational:
		lines = append(lines, name+": llmos accepts the script")
	case uncertain:
		lines = append(lines, name+`: no blocker found; review the lines with "warning" or "not checked"`)
	}
	return lines
}
