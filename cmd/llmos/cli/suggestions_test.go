package cli

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/slurm"
	"llmos/test/harness/clitest"
)

func TestSuggestedCommandsGetTheClusterFlags(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	a.BuildCommand = func(name string) *cobra.Command { return buildNamedCommand(a, name) }
	a.ClusterFlags = []clibase.ClusterFlag{{Name: "client-dir", Value: "/ann's dir"}, {Name: "context", Value: "prod"}, {Name: "server", Value: "a:1,b:2"}}
	// <D>, <C> and <S> mark the positions of the three flags.
	flags := strings.NewReplacer("<D>", ` --client-dir '/ann'\''s dir'`, "<C>", " --context prod", "<S>", " --server a:1,b:2")
	for _, text := range []string{
		"llmos why<D><C><S> -v train-1",
		"detached\n  llmos logs<D><C><S> -f a  # follow\n  llmos stop<D><C><S> a",
		"free capacity with llmos stop<D><C><S> or llmos scale<D><C><S>; then see llmos ps<D><C><S>.",
		"\x1b[2mllmos nodes rm<D><C><S> n1\x1b[0m",
		"llmos nodes<D><C><S> rm-1 and llmos nodes<D><C><S> rm.example.com",
		"export KEY=$(llmos key create<D><C><S> --quiet)",
		"run: llmos run<D><C><S> -- llmos ps --context dev\nllmos ps<D><C><S>",
		"run llmos status<D><C><S>, or pass --server",
		"llmos login<D><C> TOKEN --server ADDR",
		"llmos logout<D> --context old",
		"llmos context use<D> prod",
		"llmos server rm<D><C><S> s1",
		"llmos status --client-dir copy",
		"llmos dev, llmos server restore, llmos agent --check, llmos version and llmos run --help",
		"llmos: llmos plan takes one file, and another llmos batch command runs; llmos keeps /bin/llmos ps",
		`invalid name "a \" llmos stop b"; run: llmos ps<D><C><S>`,
		"@llmos checkpoint step=1",
	} {
		message := regexp.MustCompile(`<[DCS]>`).ReplaceAllString(text, "")
		if got, want := a.AddClusterFlags(message), flags.Replace(text); got != want {
			t.Errorf("addClusterFlags(%q) = %q, want %q", message, got, want)
		}
	}
}

// inspectSources calls visit for each syntax node of the Go files below dir, except tests.
func inspectSources(t *testing.T, dir string, visit func(at token.Position, n ast.Node) bool) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && (d.Name() == "testdata" || d.Name() == "node_modules") {
			return filepath.SkipDir
		}
		if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") || strings.HasSuffix(path, ".pb.go") {
			return err
		}
		files := token.NewFileSet()
		file, err := parser.ParseFile(files, path, nil, parser.SkipObjectResolution)
		if err == nil {
			ast.Inspect(file, func(n ast.Node) bool { return n != nil && visit(files.Position(n.Pos()), n) })
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestEverySuggestionInTheSourcesIsRecognized fails for a message that suggests a command in a form
// that AddClusterFlags does not change, such as in quotes or with a misspelled name.
func TestEverySuggestionInTheSourcesIsRecognized(t *testing.T) {
	a, _, _ := clitest.NewTestApp()
	a.BuildCommand = func(name string) *cobra.Command { return buildNamedCommand(a, name) }
	a.ClusterFlags = []clibase.ClusterFlag{{Name: "context", Value: "prod"}}
	suggestion := regexp.MustCompile(`(?:\b(run|with|use|see|example|as in)(:?) ["'` + "`" + `]?|\n  )llmos( [a-z].*)`)
	checked := 0
	for _, dir := range []string{"agent", "cmd/llmos", "fsm", "proto", "server", "transport"} {
		inspectSources(t, filepath.Join("../../..", dir), func(at token.Position, n ast.Node) bool {
			if field, is := n.(*ast.KeyValueExpr); is { // help is the same for every cluster
				key, _ := field.Key.(*ast.Ident)
				return key == nil || key.Name != "Long" && key.Name != "Example"
			}
			literal, is := n.(*ast.BasicLit)
			if !is || literal.Kind != token.STRING || literal.Value[0] == '`' || strings.Contains(at.Filename, "fields") {
				return !isFlagDefinition(n)
			}
			text, _ := strconv.Unquote(literal.Value)
			for _, m := range suggestion.FindAllStringSubmatch(text, -1) {
				cmd, length := a.FindMentionedCommand(m[3])
				if cmd == nil && m[2] == ":" && slurm.CommandNamed(strings.Fields(m[3])[0]) == 0 { // Slurm's commands have no cluster flags
					t.Errorf("%s: %q suggests an unknown command", at, m[0])
				}
				if cmd == nil || cmd.Flags().Lookup("context") == nil || regexp.MustCompile(`--(help|context|client-dir)|, which starts`).MatchString(m[3]) {
					continue
				}
				checked++
				if got := a.AddClusterFlags(text); !strings.Contains(got, "llmos"+m[3][:length]+" --context prod") {
					t.Errorf("%s: addClusterFlags() = %q, want --context after llmos%s", at, got, m[3][:length])
				}
			}
			return true
		})
	}
	if checked < 100 {
		t.Errorf("the test found %d suggestions, want at least 100", checked)
	}
}

// isFlagDefinition reports whether n is a call such as flags.StringVar.
func isFlagDefinition(n ast.Node) bool {
	call, is := n.(*ast.CallExpr)
	if !is {
		return false
	}
	method, is := call.Fun.(*ast.SelectorExpr)
	return is && strings.HasSuffix(strings.TrimSuffix(method.Sel.Name, "P"), "Var")
}

// TestMessagesDoNotBypassTheClusterFlags fails for a file that starts to use an output stream directly.
func TestMessagesDoNotBypassTheClusterFlags(t *testing.T) {
	// These files pass on the streams, or write data, task output or a daemon's log to them.
	allowed := strings.Fields(`app.go audit.go batch.go build_env.go build_log.go completion.go context.go daemons_linux.go debug.go exec.go forecast.go
		history.go logs.go notify.go output_guard.go root.go run.go secret.go setup.go simulate.go ssh.go
		serve.go user.go version.go wait.go ../daemon/agent.go ../daemon/gateway.go ../daemon/server.go ../daemon/service.go`)
	check := func(at token.Position, n ast.Node) bool {
		file := at.Filename
		if !strings.HasPrefix(file, "..") {
			file = filepath.Base(file)
		}
		if call, is := n.(*ast.CallExpr); is && len(call.Args) > 1 && isAppStream(call.Args[0]) && file != "app.go" {
			if f, is := call.Fun.(*ast.SelectorExpr); is && strings.HasPrefix(f.Sel.Name, "Fprint") {
				t.Errorf("%s: use printf or eprintf for a message, or printData for data", at)
			}
		}
		if isAppStream(n) && !slices.Contains(allowed, file) {
			t.Errorf("%s: use printf, eprintf or messageOut for a message; if the stream carries data, add the file to this test", at)
		}
		return true
	}
	for _, dir := range []string{".", "../daemon", "../slurmcluster"} {
		inspectSources(t, dir, check)
	}
}

// isAppStream reports whether n is a.Out or a.ErrOut, or the same stream of a cmdutil.Process.
func isAppStream(n ast.Node) bool {
	field, is := n.(*ast.SelectorExpr)
	if !is || field.Sel.Name != "Out" && field.Sel.Name != "ErrOut" {
		return false
	}
	owner := types.ExprString(field.X)
	return slices.Contains([]string{"a", "c", "cmds"}, owner) || strings.HasSuffix(owner, ".cli") || strings.HasSuffix(owner, ".a")
}
