package envbuild

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"llmos/agent/envspec"
	"llmos/proto/util/lazyregexp"
)

// This file decides which environment variables can change a wheel or an environment.

// incidentalVariable matches the variables that the agent, a shell or an installer sets for itself.
var incidentalVariable = lazyregexp.New(`^(_|PWD|OLDPWD|SHLVL|PATH|PYTHONPATH|VIRTUAL_ENV|UV|(LLMOS|UV|_?PIP|PEP517|_PYPROJECT_HOOKS)_.*)$`)

// knownProgram matches the programs whose variables need no search. Python records its own reads,
// and envspec.IsCompilerVariable covers the compilers.
var knownProgram = lazyregexp.New(`(^|[/-])(python|cc|c\+\+|gcc|g\+\+|clang|clang\+\+|nvcc|ar|ld|ranlib|strip|git|uname|lsb_release|ldconfig)[-\d.]*$`)

// keyVariables returns the variables that count whether or not the build of a wheel reads them.
// named has the variables that the package's build scripts name.
func (s *wheelServer) keyVariables(r wheelRequest, named map[string]bool) map[string]string {
	inSetup := envspec.VariablesIn([]byte(s.setup), s.jobVariables)
	variables := map[string]string{}
	for name := range r.Variables {
		isInJob := s.jobVariables[name] != ""
		if envspec.IsCompilerVariable(name) || s.isFromScript(r, name) || inSetup[name] != "" || isInJob && named[name] {
			variables[name] = s.describeVariable(r, name)
		}
	}
	// The installers put temporary directories into the search paths.
	for _, name := range []string{"PATH", "PYTHONPATH"} {
		variables[name] = s.jobVariables[name]
	}
	return variables
}

// isFromScript reports whether a process of the build has assigned a variable.
func (s *wheelServer) isFromScript(r wheelRequest, name string) bool {
	value, isSet := r.Variables[name]
	return isSet && !slices.Contains(s.env, name+"="+value) && !incidentalVariable().MatchString(name)
}

// describeVariable returns a text that changes with a variable's value, or "" if the variable does
// not count. Other users can test guesses against a digest, so a secret's version replaces its value.
func (s *wheelServer) describeVariable(r wheelRequest, name string) string {
	value, isSet := r.Variables[name]
	switch {
	case !isSet:
		return ""
	case s.isFromScript(r, name):
		return "=" + s.secrets.redact(value)
	case s.jobVariables[name] != "":
		return s.jobVariables[name]
	case incidentalVariable().MatchString(name):
		return ""
	case filepath.IsAbs(value) && !envspec.IsCompilerVariable(name):
		return "" // the agent gives each task its own directories
	}
	return "=" + s.secrets.redact(value)
}

// recordedVariables returns the names of the variables that a recorded build would use in a request.
func (s *wheelServer) recordedVariables(record wheelRecord, r wheelRequest) []string {
	var scripts []string
	for _, name := range record.Scripts {
		if !filepath.IsAbs(name) {
			name = filepath.Join(r.Source, name)
		}
		scripts = append(scripts, name)
	}
	for name := range record.Files {
		if record.HasUnobservedReads && isScript(name) {
			scripts = append(scripts, filepath.Join(s.prefix, name))
		}
	}
	return slices.Concat(record.Variables, scanScripts(scripts).variablesAmong(s.jobVariables))
}

// digestVariables returns a digest of the values of recordedVariables.
func (s *wheelServer) digestVariables(record wheelRecord, r wheelRequest) string {
	values := map[string]string{}
	for _, name := range s.recordedVariables(record, r) {
		values[name] = s.describeVariable(r, name)
	}
	return envspec.Digest(values)
}

// recordVariables adds the variables and the scripts that a build has used to its record.
func (s *wheelServer) recordVariables(record *wheelRecord, r wheelRequest, o observations) {
	record.Variables = s.readVariables(o.lookups)
	record.HasUnobservedReads = len(o.lookups[environLookup]) > 0
	searchPath := filepath.SplitList(r.Variables["PATH"])
	for _, program := range o.lookups[programLookup] {
		if !isTool(program) {
			continue
		}
		record.HasUnobservedReads = true
		record.ToolVariables = envspec.NewToolVariables(s.jobVariables)
		if !filepath.IsAbs(program) {
			program = findProgram(program, searchPath)
		}
		if s.isNodePath(program, r) {
			record.Scripts = append(record.Scripts, program)
		}
	}
	for _, file := range o.sourceScripts {
		if name, err := filepath.Rel(r.Source, file); err == nil && record.HasUnobservedReads {
			record.Scripts = append(record.Scripts, name)
		}
	}
	record.Values = s.digestVariables(*record, r)
}

// shellVariable matches a reference to a variable in a command line.
var shellVariable = lazyregexp.New(`(?:\$(?:ENV)?[{(]?|printenv )([A-Za-z_]\w*)`)

// variableName matches a valid name of an environment variable.
var variableName = lazyregexp.New(`^\w+$`)

// readVariables returns the sorted variables that Python processes and their command lines have read.
func (s *wheelServer) readVariables(l lookups) []string {
	names := slices.Clone(l[variableRead])
	for _, command := range l[commandLookup] {
		for _, match := range shellVariable().FindAllStringSubmatch(command, -1) {
			if !s.secrets.hasPart(match[0]) {
				names = append(names, match[1])
			}
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !variableName().MatchString(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// useVariables makes variables inputs of the environment. With isPartial, the list covers only the
// variables that this job sets.
func (s *wheelServer) useVariables(names []string, isPartial bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		s.variables[name] = true
	}
	s.hasPartialVariables = s.hasPartialVariables || isPartial
}

// addUsedVariables adds the variables that the finished build has used to its accesses to the project.
func (s *wheelServer) addUsedVariables(a *envspec.Accesses) error {
	text, err := os.ReadFile(filepath.Join(s.dir, lookupsFile))
	if err != nil && !os.IsNotExist(err) {
		return err
	}
	l := parseLookups(strings.Split(string(text), "\n"))
	s.useVariables(s.readVariables(l), false)
	if slices.ContainsFunc(l[programLookup], isTool) || startsTool(s.setupScripts, s.prefix) {
		s.useToolVariables(envspec.NewToolVariables(s.jobVariables))
	}
	a.ToolVariables = s.toolVariables
	var scripts []string
	for name := range a.Opened {
		if isScript(name) || filepath.Base(name) == "setup.py" {
			scripts = append(scripts, filepath.Join(s.project, name))
		}
	}
	if words := scanScripts(scripts); len(words.fragments) > 0 {
		s.useVariables(words.variablesAmong(s.jobVariables), true)
	}
	a.SetVariables(slices.Sorted(maps.Keys(s.variables)), s.hasPartialVariables, s.jobVariables)
	return nil
}
