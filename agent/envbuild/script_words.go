package envbuild

import (
	"bytes"
	"path/filepath"
	"slices"
	"strings"

	"llmos/proto/util/lazyregexp"
)

// This file searches scripts for the names of environment variables. make and shells copy the whole
// environment when they start, so no observer can tell which variables they use.

var (
	scriptWord = lazyregexp.New(`\w+`)
	// binaryWord omits short words, which machine code contains by chance.
	binaryWord = lazyregexp.New(`[A-Z][A-Z0-9_]{4,}`)
	// computedLookup matches a line of CMake, make, shell or Python that can compute a variable's name.
	computedLookup = lazyregexp.New(`ENV\{\w*\$|\$\(\w*\$[({]|\$\{!|\b(eval|printenv|env|environ|getenv|startswith)\b`)
)

var scriptExtensions = []string{"", ".sh", ".bash", ".mk", ".mak", ".make", ".inc", ".in", ".am", ".ac", ".cmake", ".ninja", ".build", ".bzl", ".pl"}

// isScript reports whether a program other than Python can run a file.
func isScript(file string) bool {
	name := filepath.Base(file)
	if name == strings.ToUpper(name) { // such as LICENSE or METADATA
		return false
	}
	return name == "CMakeLists.txt" || strings.HasPrefix(name, "Makefile") || slices.Contains(scriptExtensions, filepath.Ext(name))
}

// scriptWords has the words of some scripts.
type scriptWords struct {
	words     map[string]bool
	fragments map[string]bool // the constant parts of computed names, such as "_ARCH" or "KERNEL_"
}

func scanScripts(files []string) scriptWords {
	w := scriptWords{words: map[string]bool{}, fragments: map[string]bool{}}
	for _, file := range files {
		if isRegularFile(file) {
			text, _ := readStart(file) // the build cannot read the file either
			w.add(text)
		}
	}
	return w
}

func (w scriptWords) add(text []byte) {
	if bytes.IndexByte(text, 0) >= 0 {
		for _, word := range binaryWord().FindAll(text, -1) {
			w.words[string(word)] = true
		}
		return
	}
	for line := range strings.Lines(strings.ReplaceAll(string(text), "%s", " ")) {
		for _, word := range scriptWord().FindAllString(line, -1) {
			w.words[word] = true
			if word != strings.Trim(word, "_") && word == strings.ToUpper(word) && computedLookup().MatchString(line) {
				w.fragments[word] = true
			}
		}
	}
}

// variablesAmong returns the names in variables that the scripts contain or can compute.
func (w scriptWords) variablesAmong(variables map[string]string) (names []string) {
	for name := range variables {
		if w.words[name] || w.canCompute(name) {
			names = append(names, name)
		}
	}
	return names
}

func (w scriptWords) canCompute(name string) bool {
	for i, r := range name {
		if r != '_' {
			continue
		}
		start, end := name[:i], name[i+1:]
		hasStart := w.words[start] || w.words[strings.ToLower(start)]
		hasEnd := w.fragments["_"+end] || w.fragments["_"] && w.words[end]
		if w.fragments[start+"_"] || hasStart && hasEnd {
			return true
		}
	}
	return false
}
