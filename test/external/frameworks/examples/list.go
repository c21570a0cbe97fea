package main

import (
	_ "embed"
	"fmt"
	"regexp"
	"strings"
)

//go:embed scripts.txt
var list string

// script is an example script from a framework's own repository.
type script struct {
	repository, commit string // GitHub OWNER/NAME and commit hash
	dir                string // working directory that the script's documentation specifies
	step               *regexp.Regexp
	command            string
}

// parseScripts parses the embedded scripts.txt.
func parseScripts() (all []script, err error) {
	var of script
	for i, line := range strings.Split(list, "\n") {
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		if !strings.HasPrefix(line, " ") {
			of.repository, of.commit, _ = strings.Cut(line, " ")
			continue
		}
		fields := strings.SplitN(line, "|", 3)
		if len(fields) != 3 || of.commit == "" {
			return nil, fmt.Errorf("scripts.txt, line %d: want DIRECTORY | FIRST STEP | COMMAND below a repository and its commit", i+1)
		}
		s := of
		s.dir, s.command = strings.TrimSpace(fields[0]), strings.TrimSpace(fields[2])
		if s.step, err = regexp.Compile(strings.TrimSpace(fields[1])); err != nil {
			return nil, fmt.Errorf("scripts.txt, line %d: %w", i+1, err)
		}
		all = append(all, s)
	}
	return all, nil
}

// matches reports whether the script's path or command contains any of the words.
func (s script) matches(words []string) bool {
	for _, w := range words {
		if strings.Contains(s.repository+"/"+s.dir+" "+s.command, w) {
			return true
		}
	}
	return false
}

func (s script) link() string {
	return fmt.Sprintf("[%s/%s](https://github.com/%s/tree/%s/%s)", s.repository, s.dir, s.repository, s.commit, s.dir)
}
