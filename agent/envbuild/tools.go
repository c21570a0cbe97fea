package envbuild

import (
	"bytes"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// This file detects tools, which are the programs that can read environment variables unobserved.

var (
	// quotedOrComment matches the parts of a shell script that start no program.
	quotedOrComment = lazyregexp.New(`(?m)'[^']*'|"(?:[^"$]|\$[^("])*"|(?:^|\s)#.*|\\\n|>&`)
	// shellCommand matches the program of a command, after keywords and assignments.
	shellCommand = lazyregexp.New(`(?m)(?:^|[;&|(])\s*(?:(?:if|then|elif|else|while|do|exec|!|\{|\w+=[^\s;(]*)\s+)*([^\s;&|()]+)`)
	// plainCommand matches assignments, shell builtins, installers and file utilities.
	plainCommand = lazyregexp.New(`=|^(\[+|[}:.]|fi|for|done|set|cd|export|unset|source|exit|true|test|echo|printf|` +
		`sh|bash|uv|pip3?|cat|chmod|cp|ln|ls|mkdir|mv|rm|touch|tar|unzip|curl|wget|sed|grep|date|head|tail|pwd|sleep|tee|wc|which)$`)
	shellFile = lazyregexp.New(`[\w./-]+\.(ba)?sh\b`)
)

func isTool(program string) bool { return !knownProgram().MatchString(program) }

// readSetupScripts returns the setup script, followed by the shell scripts in dir that it names.
func readSetupScripts(setup, dir string) string {
	scripts := []string{setup}
	for _, name := range shellFile().FindAllString(setup, -1) {
		text, _ := readStart(filepath.Join(dir, name)) // the setup script can create the file
		scripts = append(scripts, string(text))
	}
	return strings.Join(scripts, "\n")
}

// startsTool reports whether a shell script can start a tool. prefix is the virtual environment.
func startsTool(script, prefix string) bool {
	script = quotedOrComment().ReplaceAllString(script, "")
	return slices.ContainsFunc(shellCommand().FindAllStringSubmatch(script, -1), func(match []string) bool {
		return isTool(match[1]) && !plainCommand().MatchString(match[1]) && !isPythonCommand(match[1], prefix)
	})
}

// isPythonCommand reports whether a command runs the environment's Python, which records its own reads.
func isPythonCommand(command, prefix string) bool {
	bin := filepath.Join(prefix, "bin")
	text, _ := readStart(filepath.Join(bin, command)) // most commands are not in the environment
	return bytes.HasPrefix(text, []byte("#!"+filepath.Join(bin, "python")))
}

// useToolVariables records the variables with which a tool has built a part of the environment.
func (s *wheelServer) useToolVariables(v envspec.ToolVariables) {
	if v == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.toolVariables == nil {
		s.toolVariables = maps.Clone(v)
	}
	for _, name := range s.toolVariables.Differences(v) {
		s.toolVariables[name] = "mixed" // differs from every digest
	}
}
