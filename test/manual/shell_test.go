package manual

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"mvdan.cc/sh/v3/syntax"

	"llmos/cmd/llmos/cli"
	"llmos/proto/slurm"
)

// checkShellScriptIsValid parses a shell script, and checks its llmos commands, make targets and example files.
func checkShellScriptIsValid(root, script string) error {
	file, err := syntax.NewParser().Parse(strings.NewReader(script), "")
	if err != nil {
		return err
	}
	var errs []error
	for node := range syntax.Preorder(file) {
		call, ok := node.(*syntax.CallExpr)
		if !ok || len(call.Args) == 0 {
			continue
		}
		words := make([]string, len(call.Args))
		for i, word := range call.Args {
			words[i] = wordText(word.Parts)
		}
		if err := checkShellCommandIsValid(root, words); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", strings.Join(words, " "), err))
		}
	}
	return errors.Join(errs...)
}

// wordText returns a shell word without its quotes. An expansion becomes "$NAME" or "$VALUE".
func wordText(parts []syntax.WordPart) string {
	var text strings.Builder
	for _, part := range parts {
		switch p := part.(type) {
		case *syntax.Lit:
			text.WriteString(p.Value)
		case *syntax.SglQuoted:
			text.WriteString(p.Value)
		case *syntax.DblQuoted:
			text.WriteString(wordText(p.Parts))
		case *syntax.ParamExp:
			text.WriteString("$" + p.Param.Value)
		default:
			text.WriteString("$VALUE")
		}
	}
	return text.String()
}

func checkShellCommandIsValid(root string, words []string) error {
	for _, word := range words {
		if file := strings.TrimPrefix(word, "/usr/lib/llmos/"); strings.HasPrefix(file, "deploy/") {
			if _, err := os.Stat(filepath.Join(root, file)); err != nil {
				return fmt.Errorf("%s does not exist", file)
			}
		}
	}
	if words[0] == "sudo" && len(words) > 1 {
		words = words[1:]
	}
	switch words[0] {
	case "$":
		return errors.New("remove the prompt, so that readers can copy the command")
	case "make":
		return checkMakeTargetsExist(root, words[1:])
	case "llmos", "bin/llmos", "$LLMOS_PROGRAM":
		return checkCommandLineParses(words[1:])
	}
	return nil
}

func checkMakeTargetsExist(root string, args []string) error {
	makefile, err := os.ReadFile(filepath.Join(root, "Makefile"))
	if err != nil {
		return err
	}
	for _, arg := range args {
		outer, _ := filepath.Glob(filepath.Join(root, "test/*", arg+".mk"))
		inner, _ := filepath.Glob(filepath.Join(root, "test/*/*", arg+".mk"))
		isSuite := len(outer)+len(inner) > 0
		if !isSuite && !strings.Contains(arg, "=") && !strings.Contains(string(makefile), "\n"+arg+":") {
			return fmt.Errorf("the Makefile has no target %q", arg)
		}
	}
	return nil
}

// checkCommandLineParses parses the arguments of llmos as the binary does, but does not run the command.
func checkCommandLineParses(args []string) error {
	if isSlurmCommand(args) {
		_, _, err := slurm.Scan(slurm.CommandNamed(args[0]), args[1:])
		return err
	}
	cmd, args, err := cli.CommandTree().Find(args)
	if err != nil {
		return err
	}
	cmd.InitDefaultHelpFlag()
	if err := cmd.ParseFlags(args); err != nil {
		return err
	}
	if cmd.Flags().Changed("help") {
		return nil
	}
	return errors.Join(cmd.ValidateArgs(cmd.Flags().Args()), cmd.ValidateRequiredFlags(), cmd.ValidateFlagGroups())
}

func isSlurmCommand(args []string) bool { return len(args) > 0 && slurm.CommandNamed(args[0]) != 0 }

var lowercaseWord = regexp.MustCompile(`^[a-z][a-z-]*$`)

// checkCommandAndFlagsExist checks a command that is mentioned in a sentence. A mention may omit arguments
// and flag values, so only the names of the command and its flags are checked.
func checkCommandAndFlagsExist(tree *cobra.Command, words []string) error {
	if isSlurmCommand(words) {
		return checkCommandLineParses(words)
	}
	cmd, rest, _ := tree.Find(words) // Find fails only for commands without an Args function
	if len(rest) > 0 && cmd.HasSubCommands() && lowercaseWord.MatchString(rest[0]) && cmd.ValidateArgs(rest[:1]) != nil {
		return fmt.Errorf("%s has no subcommand %q", cmd.CommandPath(), rest[0])
	}
	cmd.InitDefaultHelpFlag()
	if end := slices.Index(rest, "--"); end >= 0 {
		rest = rest[:end]
	}
	for _, word := range rest {
		name, _, _ := strings.Cut(word, "=")
		var flag *pflag.Flag
		switch {
		case strings.HasPrefix(name, "--"):
			flag = cmd.Flag(name[2:])
		case len(name) == 2 && name[0] == '-':
			flag = cmd.Flags().ShorthandLookup(name[1:])
		default:
			continue
		}
		if flag == nil {
			return fmt.Errorf("%s has no flag %s", cmd.CommandPath(), name)
		}
	}
	return nil
}

func TestInvalidShellExamplesAreReported(t *testing.T) {
	for script, want := range map[string]string{
		`KEY=$(llmos key create --name "$USER") && sudo llmos ps -a | head`: "",
		`make bench-compare BASE=main`:                                      "",
		`llmos run --wait -- python train.py --unknown`:                     "",
		`echo "$(llmos ps --unknown)"`:                                      "unknown flag: --unknown",
		`llmos data import s3://bucket`:                                     "llmos data import s3://bucket: ",
		`llmos scale`:                                                       "llmos scale: ",
		`llmos run deploy/jobs/missing.yaml`:                                "deploy/jobs/missing.yaml does not exist",
		`make missing`:                                                      `the Makefile has no target "missing"`,
		`$ llmos ps`:                                                        "remove the prompt",
		`echo "unclosed`:                                                    "without closing quote",
	} {
		got := errorText(checkShellScriptIsValid(repositoryRoot(t), script))
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("checkShellScriptIsValid(%q) = %q, want %q", script, got, want)
		}
	}
}

func TestInvalidInlineCommandsAreReported(t *testing.T) {
	tree := cli.CommandTree()
	for mention, want := range map[string]string{
		"logs -f":               "",
		"nodes gpu":             "",
		"run --gpus 1 -- ls -Z": "",
		"data import":           `llmos data has no subcommand "import"`,
		"whoever":               `llmos has no subcommand "whoever"`,
		"agent --unknown=1":     "llmos agent has no flag --unknown",
	} {
		if got := errorText(checkCommandAndFlagsExist(tree, strings.Fields(mention))); got != want {
			t.Errorf("checkCommandAndFlagsExist(%q) = %q, want %q", mention, got, want)
		}
	}
}
