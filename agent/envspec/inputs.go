package envspec

import (
	"bytes"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
)

// Inputs maps the name of each input of a build to the input's digest. An environment is valid for
// every project whose inputs have the same digests. Servers store Inputs with the environment, so the
// meaning of a name must never change.
type Inputs map[string]string

// The names of inputs. A name that ends with a colon is followed by a path in the Tree, or by a list.
const (
	FileInput     = "file:"     // the content of a file or link
	TreeInput     = "tree:"     // the names and contents of everything below a directory
	namesInput    = "names:"    // the names of everything below a directory
	globInput     = "glob:"     // for DIR/*.EXT, the names of the directory's files with that extension
	packagesInput = "packages:" // the names of the Python packages in a directory
	// The values of the job's environment variables that one of the input files mentions.
	variablesInput = "variables"
	// The values of the environment variables in a comma-separated list, or of allVariables.
	namedVariablesInput = "named-variables:"
	allVariables        = "*"
	// The names of the job's environment variables, without the values.
	variableNamesInput = "variable-names"
	// A list of ToolVariables. The digest is constant, because ToolVariables.Conflicts compares the list itself.
	toolVariablesInput = "tool-variables:"
	// The nearest git tag of each package. Other commits do not count, as they do not for uv.
	GitTagsInput = "git-tags"
	// Options.RunsUV, which matters only for an environment without uv.
	runsUVInput = "runs-uv"
)

// maxSearchedFileBytes limits how much of a file is searched for the names of variables.
const maxSearchedFileBytes = 1 << 20

// Measure returns the digests that the named inputs have in a project. A name from a later release
// gets no digest.
func Measure(t Tree, o Options, names []string) (Inputs, error) {
	inputs := Inputs{}
	for _, name := range names {
		var err error
		kind, at, _ := strings.Cut(name, ":")
		below := func(name string) bool { return IsBelow(name, at) }
		switch kind + ":" {
		case FileInput:
			inputs[name], err = t.ContentDigest(at)
		case TreeInput:
			inputs[name], err = t.ContentDigest(t.Names(func(name string) bool { return below(name) && !isDocumentation(name) })...)
		case namesInput:
			inputs[name] = Digest(t.Names(below))
		case globInput:
			inputs[name] = Digest(t.Names(func(name string) bool { return globOf(name) == at }))
		case packagesInput:
			inputs[name] = Digest(t.Names(func(name string) bool { return path.Base(name) == "__init__.py" && path.Dir(path.Dir(name)) == at }))
		case variablesInput + ":":
			files := t.Names(func(file string) bool {
				return slices.ContainsFunc(names, func(input string) bool {
					dir, isTree := strings.CutPrefix(input, TreeInput)
					return isTree && IsBelow(file, dir) || input == FileInput+file
				})
			})
			inputs[name] = Digest(t.MentionedVariables(files, o.Variables))
		case namedVariablesInput:
			inputs[name], _ = MeasureNamedVariables(o, name)
		case toolVariablesInput:
			inputs[name] = Digest()
		case variableNamesInput + ":":
			inputs[name] = Digest(slices.Sorted(maps.Keys(o.Variables)))
		case runsUVInput + ":":
			inputs[name] = Digest(strconv.FormatBool(o.RunsUV))
		case GitTagsInput + ":":
			tags := map[string]string{}
			for dir, v := range o.Versions {
				tags[dir] = v.Tag
			}
			inputs[name] = Digest(tags)
		}
		if err != nil {
			return nil, err
		}
	}
	return inputs, nil
}

// DescribeInput returns a phrase for the name of an input.
func DescribeInput(name string) string {
	kind, at, _ := strings.Cut(name, ":")
	if at == "." {
		at = "the project"
	}
	switch kind + ":" {
	case FileInput, globInput:
		return at
	case variablesInput + ":", namedVariablesInput, variableNamesInput + ":":
		return "the job's environment variables"
	case runsUVInput + ":":
		return "the job's command"
	case GitTagsInput + ":":
		return "the git tags"
	}
	return "the files in " + at
}

// globOf returns the pattern for the files that have the directory and the extension of name.
func globOf(name string) string { return path.Join(path.Dir(name), "*"+path.Ext(name)) }

// MentionedVariables returns the entries of variables whose name is a word in one of the files. Python
// modules are skipped, because their variables are settings of the program and not of its build.
func (t Tree) MentionedVariables(files []string, variables map[string]string) map[string]string {
	mentioned := map[string]string{}
	for _, name := range files {
		if len(mentioned) == len(variables) {
			break
		}
		if !t.Has(name) || isDocumentation(name) || path.Ext(name) == ".py" && !slices.Contains(buildScripts, path.Base(name)) {
			continue
		}
		f, err := os.Open(t.Files[name])
		if err != nil {
			continue // ContentDigest and the upload report the error
		}
		text, _ := io.ReadAll(io.LimitReader(f, maxSearchedFileBytes))
		f.Close()
		maps.Copy(mentioned, VariablesIn(text, variables))
	}
	return mentioned
}

// buildScripts are the Python files that build backends run.
var buildScripts = []string{"setup.py", "hatch_build.py", "pdm_build.py", "build.py"}

// VariablesIn returns the entries of variables whose name is a word in text.
func VariablesIn(text []byte, variables map[string]string) map[string]string {
	found := map[string]string{}
	isSeparator := func(r rune) bool { return r != '_' && (r < '0' || r > '9') && (r|' ' < 'a' || r|' ' > 'z') }
	for word := range bytes.FieldsFuncSeq(text, isSeparator) {
		if value, isSet := variables[string(word)]; isSet {
			found[string(word)] = value
		}
	}
	return found
}

// isDocumentation reports whether a file only describes a package. Build backends copy such a file into
// the package's metadata, which is no reason to build again.
func isDocumentation(name string) bool {
	ext := path.Ext(name)
	stem, _, _ := strings.Cut(strings.ToUpper(strings.TrimSuffix(path.Base(name), ext)), "-")
	return slices.Contains([]string{"", ".md", ".rst", ".txt"}, ext) &&
		slices.Contains([]string{"README", "LICENSE", "LICENCE", "COPYING", "NOTICE", "AUTHORS", "CHANGELOG", "CHANGES", "HISTORY"}, stem)
}

// manifestNames are the files that installers and build backends look for.
var manifestNames = []string{"pyproject.toml", "uv.lock", "uv.toml", ".python-version", ".python-versions", "setup.py", "setup.cfg", "MANIFEST.in", "hatch.toml", "hatch_build.py", "pdm_build.py"}

// IsManifest reports whether a file can change a build by its presence alone. A build that succeeded
// without such a file did not open it, so Inputs cannot name it.
func IsManifest(name string) bool {
	base := path.Base(name)
	isSourceArchive, _ := path.Match("*-[0-9]*.*.tar.gz", base) // NAME-VERSION.tar.gz
	return slices.Contains(manifestNames, base) || strings.HasSuffix(base, ".whl") || isSourceArchive ||
		strings.HasPrefix(base, "requirements") && strings.HasSuffix(base, ".txt")
}
