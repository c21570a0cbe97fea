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
	"llmos/cmd/llmos/daemon/daemonconfig"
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

// exampleFileLinks replaces the example files in help text, by their captions. The linked pages have their own examples.
var exampleFileLinks = map[string]string{
	"Example service file:":                       "See [Service fields](job-file.md#service-fields) for an example file.",
	`Example queue file for "llmos queue apply":`: "See [Queue files](queue-file.md) for an example file.",
}

// longHelpMarkdown converts a command's description. Indented lines become a preformatted block.
func longHelpMarkdown(long string) string {
	var out strings.Builder
	link := "" // replaces the current caption and its block
	for paragraph := range strings.SplitSeq(strings.TrimSpace(long), "\n\n") {
		prose, indented, found := strings.Cut("\n"+paragraph, "\n  ")
		prose = strings.TrimSpace(prose)
		if prose != "" {
			link = exampleFileLinks[prose]
		}
		if link != "" {
			if found {
				out.WriteString(link + "\n\n")
			}
			continue
		}
		if prose != "" {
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

// connectionFlags names the flags of every command that connects to a cluster.
var connectionFlags = []string{"client-dir", "context", "server", "timeout"}

// minSharedHelpBytes is the amount of repeated flag help from which a link replaces the repetition.
const minSharedHelpBytes = 120

// shortFlagList is the number of shared flags up to which a link always names each flag.
const shortFlagList = 3

// flagSection is a section of the manual that describes flags.
type flagSection struct {
	link  string
	flags []*pflag.Flag
}

// split separates the flags that the section describes from the other flags.
func (s flagSection) split(flags []*pflag.Flag) (described, others []*pflag.Flag) {
	for _, f := range flags {
		isSame := func(other *pflag.Flag) bool {
			return other.Name == f.Name && other.Shorthand == f.Shorthand && other.Usage == f.Usage && other.DefValue == f.DefValue
		}
		if slices.ContainsFunc(s.flags, isSame) {
			described = append(described, f)
		} else {
			others = append(others, f)
		}
	}
	return described, others
}

// reference returns a paragraph that links to the section for the shared flags of cmd. The paragraph
// names the shared flags or the flags that cmd lacks, whichever list is shorter.
func (s flagSection) reference(cmd *cobra.Command, shared []*pflag.Flag) string {
	var lacking []*pflag.Flag
	for _, f := range s.flags {
		if !hasFlag(cmd, f.Name) {
			lacking = append(lacking, f)
		}
	}
	switch {
	case len(shared) <= max(len(lacking), shortFlagList):
		return "Flags from " + s.link + ": " + flagNames(shared) + ".\n\n"
	case len(lacking) > 0:
		return "Flags from " + s.link + ": all except " + flagNames(lacking) + ".\n\n"
	default:
		return "Flags from " + s.link + ": all.\n\n"
	}
}

func hasFlag(cmd *cobra.Command, name string) bool {
	f := cmd.Flags().Lookup(name)
	return f != nil && !f.Hidden
}

func flagNames(flags []*pflag.Flag) string {
	var names []string
	for _, f := range flags {
		names = append(names, "--"+f.Name)
	}
	return codeList(names)
}

func commandLink(cmd *cobra.Command) string {
	return fmt.Sprintf("[`%s`](#%s)", cmd.CommandPath(), manual.Anchor(cmd.CommandPath()))
}

// cliPage generates cli.md, which describes a flag once even if several commands have the flag.
type cliPage struct {
	t        *testing.T
	common   flagSection
	sections []flagSection // the sections to which a command can link

	// The commands that lack a connection flag, and the other commands that lack --output.
	withoutConnection, withoutOutput []string
}

// bestSection returns the section that has the most help text of flags, if that text is worth a link.
func (p *cliPage) bestSection(flags []*pflag.Flag) (best flagSection, found bool) {
	most := minSharedHelpBytes
	for _, section := range p.sections {
		shared, _ := section.split(flags)
		size := 0
		for _, f := range shared {
			size += len(f.Usage)
		}
		if size > most {
			best, found = section, true
			most = size
		}
	}
	return best, found
}

// uncommonFlags returns the flags that the section of cmd must cover. It records cmd if cmd lacks
// common flags.
func (p *cliPage) uncommonFlags(cmd *cobra.Command) []*pflag.Flag {
	flags := visibleFlags(cmd)
	if len(flags) == 0 && cmd.HasSubCommands() {
		return nil
	}
	name := strings.TrimPrefix(cmd.CommandPath(), "llmos ")
	lacks := func(flag string) bool { return !hasFlag(cmd, flag) }
	if slices.ContainsFunc(connectionFlags, lacks) {
		p.withoutConnection = append(p.withoutConnection, name)
		return flags
	}
	if lacks("output") {
		p.withoutOutput = append(p.withoutOutput, name)
	}
	_, flags = p.common.split(flags)
	return flags
}

// describeFlags returns a table of the command's own flags, and links for its shared flags.
func (p *cliPage) describeFlags(cmd *cobra.Command) string {
	own := p.uncommonFlags(cmd)
	if slices.ContainsFunc(p.sections, func(s flagSection) bool { return s.link == commandLink(cmd) }) {
		return flagTable(p.t, own) + "\n"
	}
	links := ""
	for {
		section, found := p.bestSection(own)
		if !found {
			break
		}
		var shared []*pflag.Flag
		shared, own = section.split(own)
		links += section.reference(cmd, shared)
	}
	if len(own) == 0 {
		return links
	}
	p.sections = append(p.sections, flagSection{commandLink(cmd), own})
	return flagTable(p.t, own) + "\n" + links
}

// exampleBlock returns the command's examples, unless its heading or its subcommands show them all.
func exampleBlock(cmd *cobra.Command) string {
	shown := []string{"  " + cmd.CommandPath()}
	for _, sub := range cmd.Commands() {
		shown = append(shown, strings.Split(sub.Example, "\n")...)
	}
	isNew := func(line string) bool { return !slices.Contains(shown, line) }
	if !slices.ContainsFunc(strings.Split(cmd.Example, "\n"), isNew) {
		return ""
	}
	return "```sh" + strings.ReplaceAll("\n"+cmd.Example, "\n  ", "\n") + "\n```\n\n"
}

// describeCommand describes a command and its subcommands.
func (p *cliPage) describeCommand(cmd *cobra.Command) string {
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
	if usage := strings.TrimSuffix(cmd.UseLine(), " [flags]"); usage != cmd.CommandPath() {
		text += "Usage: " + inlineCode(usage) + "\n\n"
	}
	text += exampleBlock(cmd)
	text += p.describeFlags(cmd)
	for _, sub := range cmd.Commands() {
		text += p.describeCommand(sub)
	}
	return text
}

// settingFlags returns the flags of a daemon that settings.md describes.
func settingFlags(daemon *cobra.Command) (flags []*pflag.Flag) {
	for _, setting := range daemonconfig.ListEffective(daemon.Flags()) {
		if f := daemon.Flags().Lookup(setting.Name); !f.Hidden {
			flags = append(flags, f)
		}
	}
	return flags
}

func TestCLIReferenceIsUpToDate(t *testing.T) {
	root := cli.CommandTree()
	run := findCommand(t, root, "run")
	page := cliPage{t: t}
	for _, name := range slices.Concat(connectionFlags, []string{"output"}) {
		page.common.flags = append(page.common.flags, run.Flags().Lookup(name))
	}
	_, jobFlags := page.common.split(visibleFlags(run))
	page.sections = []flagSection{
		{commandLink(run), jobFlags},
		{"[Server settings](settings.md#server-settings)", settingFlags(findCommand(t, root, "server"))},
		{"[Agent settings](settings.md#agent-settings)", settingFlags(findCommand(t, root, "agent"))},
	}

	text := ""
	for _, group := range append(root.Groups(), &cobra.Group{Title: "Other commands"}) {
		var index []string
		sections := ""
		for _, cmd := range root.Commands() {
			if cmd.GroupID == group.ID && cmd.IsAvailableCommand() {
				index = append(index, commandLink(cmd))
				sections += page.describeCommand(cmd)
			}
		}
		text += "## " + strings.TrimSuffix(group.Title, ":") + "\n\n" + strings.Join(index, ",\n") + "\n\n" + sections
	}
	checkGeneratedRegion(t, "cli.md", "commands", text)

	common := flagTable(t, page.common.flags)
	common += "\nThese commands have no `--output`: " + codeList(page.withoutOutput) + ".\n"
	common += "\nThese commands accept only the flags in their own sections: " + codeList(page.withoutConnection) + ".\n"
	checkGeneratedRegion(t, "cli.md", "common flags", common)
}

func TestSettingsReferenceIsUpToDate(t *testing.T) {
	root := cli.CommandTree()
	for _, daemon := range []string{"server", "agent"} {
		flags := settingFlags(findCommand(t, root, daemon))
		checkGeneratedRegion(t, "settings.md", daemon, flagTable(t, flags))
	}
	var rows [][]string
	for _, setting := range jobspec.SchedulerSettings {
		rows = append(rows, []string{inlineCode(setting.Key), setting.Default, helpSentence(setting.Description)})
	}
	checkGeneratedRegion(t, "settings.md", "scheduler", markdownTable([]string{"Setting", "Default", "Description"}, rows))
}
