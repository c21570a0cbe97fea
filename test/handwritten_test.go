package test

import (
	"go/ast"
	"slices"
	"testing"
)

// filesAllowedToOpen lists the files in cmd that may open files directly, and what they open.
var filesAllowedToOpen = map[string]string{
	"cmd/llmos/submit/python_env.go":                     "scripts of conda's environments",
	"cmd/llmos/credentials/clientdir.go":                 "client.json, which llmos login writes",
	"cmd/llmos/project/ignore.go":                        "git's files, which can have any encoding, and others that textfile decodes",
	"cmd/llmos/credentials/contexts.go":                  "context.json and current-context, which llmos login and llmos context write",
	"cmd/llmos/daemon/daemonutil/program_pages_linux.go": "/proc/self/smaps, which the kernel writes",
	"cmd/llmos/daemon/daemonutil/hide_tokens_linux.go":   "/proc/self/stat, which the kernel writes",
	"cmd/llmos/slurmcli/sbatch.go":                       "batch scripts, which run byte by byte as they are",
	"cmd/llmos/cli/jobsubmit/slurm_scripts.go":           "the start of a command, which can be a binary",
	"cmd/llmos/setup/binary.go":                          "llmos binaries and release archives",
	"cmd/llmos/cli/inspectcmd/tensorboard_copy.go":       "TensorBoard's binary event files",
	"cmd/llmos/daemon/daemonutil/init_linux.go":          "/proc/1/comm, which the kernel writes",
	"cmd/llmos/daemon/daemonutil/sentinel_linux.go":      "/proc/1/comm, which the kernel writes",
	"cmd/llmos/daemon/daemonutil/systemd_files.go":       "unit files, which are restored byte by byte",
	"cmd/llmos/taskattach/ssh_config.go":                 "the SSH client's configuration, which gets one line and stays as it is, byte by byte",
}

// TestUserFilesAreReadThroughTextfilePackage checks that files written by users are read through
// proto/util/textfile, which handles the encodings of editors and spreadsheets and enforces size limits.
// The rule covers every file that cmd opens, and all CSV.
func TestUserFilesAreReadThroughTextfilePackage(t *testing.T) {
	used := map[string]bool{}
	for _, s := range repositorySources(t) {
		if s.test || isWithinDir(s.dir, "test") || isWithinDir(s.dir, "deploy") || isWithinDir(s.dir, "proto/util/textfile") {
			continue
		}
		reads := firstCallTo(s, "os.Open", "os.ReadFile")
		if _, own := filesAllowedToOpen[s.path]; own {
			used[s.path] = reads != ""
		} else if isWithinDir(s.dir, "cmd") && reads != "" {
			t.Errorf("%s calls %s: open users' files with proto/util/textfile/open, or add a machine-written file to filesAllowedToOpen", s.path, reads)
		}
		parses := firstCallTo(s, "csv.NewReader")
		if parses != "" && !slices.ContainsFunc(s.imports(), func(path string) bool { return isWithinDir(path, "proto/util/textfile") }) {
			t.Errorf("%s calls %s: decode the text with proto/util/textfile first", s.path, parses)
		}
	}
	for path, still := range used {
		if !still {
			t.Errorf("%s no longer reads files; remove it from filesAllowedToOpen", path)
		}
	}
	if len(used) != len(filesAllowedToOpen) {
		t.Errorf("filesAllowedToOpen names %d files, but only %d exist; remove the others", len(filesAllowedToOpen), len(used))
	}
}

// TestYAMLIsParsedThroughBoundedYAMLPackage checks that no code bypasses the limits on the size of
// a YAML file and on the expansion of its aliases.
func TestYAMLIsParsedThroughBoundedYAMLPackage(t *testing.T) {
	for _, s := range repositorySources(t) {
		if s.test || isWithinDir(s.dir, "test") || s.dir == "proto/util/textfile/boundedyaml" {
			continue
		}
		if !slices.ContainsFunc(s.imports(), func(path string) bool { return isWithinDir(path, "github.com/goccy/go-yaml") }) {
			continue
		}
		parses := firstCallTo(s, "yaml.Unmarshal", "yaml.UnmarshalWithOptions", "yaml.UnmarshalContext", "yaml.NewDecoder", "yaml.YAMLToJSON",
			"parser.Parse", "parser.ParseBytes", "lexer.Tokenize")
		if parses != "" {
			t.Errorf("%s calls %s: parse YAML with proto/util/textfile/boundedyaml", s.path, parses)
		}
	}
}

// firstCallTo returns the first of the functions that s mentions, or "" if there is none.
func firstCallTo(s sourceFile, functions ...string) (found string) {
	ast.Inspect(s.file, func(n ast.Node) bool {
		if e, ok := n.(*ast.SelectorExpr); ok && found == "" {
			if x, ok := e.X.(*ast.Ident); ok {
				for _, f := range functions {
					if f == x.Name+"."+e.Sel.Name {
						found = f
					}
				}
			}
		}
		return found == ""
	})
	return found
}
