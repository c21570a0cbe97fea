package reference

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli"
	"llmos/cmd/llmos/daemonconfig"
	"llmos/server/jobspec"
	"llmos/test/manual"
)

var (
	// helpCode matches the parts of help text that the reference formats as code: a quoted llmos
	// command, a flag (with the value "none" or "off", if one follows), or an environment variable.
	helpCode  = regexp.MustCompile(`"llmos [^"]*"|\B--[a-z][a-z0-9-]*(?: (?:none|off)\b)?|\$[A-Z][A-Z_]+`)
	envSuffix = regexp.MustCompile(` \[env: (\w+)\]$`)
)

// helpMarkdown converts a line or paragraph of help text to Markdown.
func helpMarkdown(text string) string {
	var out strings.Builder
	end := 0
	for _, match := range helpCode.FindAllStringIndex(text, -1) {
		out.WriteString(escapeMarkdown(text[end:match[0]]) + inlineCode(strings.Trim(text[match[0]:match[1]], `"`)))
		end = match[1]
	}
	return out.String() + escapeMarkdown(text[end:])
}

// helpSentence converts a phrase of help text to a Markdown sentence.
func helpSentence(phrase string) string {
	if !strings.HasPrefix(phrase, "llmos") {
		phrase = strings.ToUpper(phrase[:1]) + phrase[1:]
	}
	return helpMarkdown(phrase) + "."
}

// longHelpMarkdown converts a command's description. Indented lines become a preformatted block.
func longHelpMarkdown(long string) string {
	var out strings.Builder
	for paragraph := range strings.SplitSeq(strings.TrimSpace(long), "\n\n") {
		prose, indented, found := strings.Cut("\n"+paragraph, "\n  ")
		if prose = strings.TrimSpace(prose); prose != "" {
			out.WriteString(helpMarkdown(prose) + "\n\n")
		}
		if found {
			out.WriteString("```text\n" + strings.ReplaceAll(indented, "\n  ", "\n") + "\n```\n\n")
		}
	}
	return out.String()
}

// describeFlag returns the name of a flag's value, its description and its environment variable.
func describeFlag(t *testing.T, f *pflag.Flag) (value, description, variable string) {
	t.Helper()
	value, usage := pflag.UnquoteUsage(f)
	if match := envSuffix.FindStringSubmatch(usage); match != nil {
		usage, variable = strings.TrimSuffix(usage, match[0]), match[1]
	}
	if usage == "" {
		t.Fatalf("the flag --%s has no description, want help text", f.Name)
	}
	description = helpSentence(usage)
	if !slices.Contains([]string{"", "false", "0", "0s", "[]"}, f.DefValue) {
		description += " Default: " + inlineCode(strings.Trim(f.DefValue, "[]")) + "."
	}
	return value, description, variable
}

func flagTable(t *testing.T, flags []*pflag.Flag) string {
	t.Helper()
	var rows [][]string
	for _, f := range flags {
		value, description, variable := describeFlag(t, f)
		name := strings.TrimSpace("--" + f.Name + " " + value)
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		if variable != "" {
			description += " Environment variable: " + inlineCode(variable) + "."
		}
		rows = append(rows, []string{inlineCode(name), description})
	}
	return markdownTable([]string{"Flag", "Description"}, rows)
}

func visibleFlags(cmd *cobra.Command) (flags []*pflag.Flag) {
	cmd.Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && f.Name != "help" {
			flags = append(flags, f)
		}
	})
	return flags
}

func findCommand(t *testing.T, root *cobra.Command, name string) *cobra.Command {
	t.Helper()
	cmd, _, err := root.Find([]string{name})
	if err != nil || cmd == root {
		t.Fatalf("Find(%q) = %v, want a command of llmos", name, err)
	}
	return cmd
}

// commandSection describes a command and its subcommands. A flag that equals a common flag is only
// named.
func commandSection(t *testing.T, cmd *cobra.Command, common []*pflag.Flag) string {
	t.Helper()
	if !cmd.IsAvailableCommand() {
		return ""
	}
	text := "### " + cmd.CommandPath() + "\n\n"
	if cmd.Long == "" || cmd.Name() == "completion" { // cobra's own description is about other programs
		text += helpSentence(cmd.Short) + "\n\n"
	} else {
		text += longHelpMarkdown(cmd.Long)
	}
	if cmd.Name() == "completion" {
		return text + "Run `llmos completion SHELL --help` for instructions. `SHELL` is `bash`, `zsh`, `fish` or `powershell`.\n\n"
	}
	text += "Usage: " + inlineCode(cmd.UseLine()) + "\n\n"
	text += "```sh\n" + strings.ReplaceAll("\n"+cmd.Example, "\n  ", "\n")[1:] + "\n```\n\n"
	var shared []string
	own := slices.DeleteFunc(visibleFlags(cmd), func(f *pflag.Flag) bool {
		isCommon := slices.ContainsFunc(common, func(c *pflag.Flag) bool { return c.Name == f.Name && c.Usage == f.Usage && c.DefValue == f.DefValue })
		if isCommon {
			shared = append(shared, inlineCode("--"+f.Name))
		}
		return isCommon
	})
	if len(own) > 0 {
		text += flagTable(t, own) + "\n"
	}
	if len(shared) > 0 {
		text += "[Common flags](#common-flags): " + strings.Join(shared, ", ") + ".\n\n"
	}
	for _, sub := range cmd.Commands() {
		text += commandSection(t, sub, common)
	}
	return text
}

func TestCLIReferenceIsUpToDate(t *testing.T) {
	root := cli.CommandTree()
	common := slices.DeleteFunc(visibleFlags(findCommand(t, root, "ps")), func(f *pflag.Flag) bool {
		return !slices.Contains([]string{"client-dir", "server", "timeout", "output", "stale"}, f.Name)
	})
	checkGeneratedRegion(t, "cli.md", "common flags", flagTable(t, common))
	text := ""
	for _, group := range append(root.Groups(), &cobra.Group{Title: "Other commands"}) {
		var index [][]string
		sections := ""
		for _, cmd := range root.Commands() {
			if cmd.GroupID == group.ID && cmd.IsAvailableCommand() {
				index = append(index, []string{fmt.Sprintf("[`%s`](#%s)", cmd.CommandPath(), manual.Anchor(cmd.CommandPath())), helpSentence(cmd.Short)})
				sections += commandSection(t, cmd, common)
			}
		}
		text += "## " + strings.TrimSuffix(group.Title, ":") + "\n\n" + markdownTable([]string{"Command", "Description"}, index) + "\n" + sections
	}
	checkGeneratedRegion(t, "cli.md", "commands", text)
}

func TestSettingsReferenceIsUpToDate(t *testing.T) {
	root := cli.CommandTree()
	for _, daemon := range []string{"server", "agent"} {
		flags := findCommand(t, root, daemon).Flags()
		var rows [][]string
		for _, setting := range daemonconfig.ListEffective(flags) {
			if f := flags.Lookup(setting.Name); !f.Hidden {
				value, description, variable := describeFlag(t, f)
				rows = append(rows, []string{inlineCode(strings.TrimSpace(f.Name + " " + value)), inlineCode(variable), description})
			}
		}
		checkGeneratedRegion(t, "settings.md", daemon, markdownTable([]string{"Setting", "Environment variable", "Description"}, rows))
	}
	var rows [][]string
	for _, setting := range jobspec.SchedulerSettings {
		rows = append(rows, []string{inlineCode(setting.Key), setting.Default, helpSentence(setting.Description)})
	}
	checkGeneratedRegion(t, "settings.md", "scheduler", markdownTable([]string{"Setting", "Default", "Description"}, rows))
}
