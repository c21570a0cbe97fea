package clibase

import (
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/proto/shellword"
	"llmos/proto/util/lazyregexp"
)

// This file adds the flags that selected the cluster to the commands that messages suggest. Without
// the flags, a pasted command would act on the current context, where a job can have the same ID.
// Servers write many of the messages and do not know the flags, so the CLI edits the finished text.

// clusterFlagNames lists the flags that select a cluster.
var clusterFlagNames = []string{"client-dir", "context", "server"}

var (
	// commandMentionPattern matches either a quoted string, which is data, or "llmos" at the start of a
	// word. The group is the space after "llmos".
	commandMentionPattern = lazyregexp.New(`"(?:[^"\\\n]|\\.)*"|(?:^|[\s(` + "`" + `]|\x1b\[[0-9;]*m)llmos( )`)
	commandWordPattern    = lazyregexp.New(`^ (\w[\w/=@-]*(?:\.\w+)*)`)
	// These patterns match the text around a command's name in a statement about that command.
	articlePattern   = lazyregexp.New(`(?i)\b(?:an?|the|this|another|second) llmos$`)
	predicatePattern = lazyregexp.New(`^(?: (?:takes|needs|is|was|does|could|cannot|printed|prints|accepts)\b|, which starts)`)
	// suggestionEndPattern matches the end of a suggested command's own flags.
	suggestionEndPattern = lazyregexp.New(`\n|[;,] | -- | #|\bllmos `)
)

// ClusterFlag is a flag that selects a cluster, with the value that the user gave.
type ClusterFlag struct {
	Name, Value string
	onlyLogin   bool // only a suggested login needs the flag
}

// RecordClusterFlags remembers the cluster flags on the command line of cmd. It must run before the
// environment fills in flags, because a suggested command inherits the environment.
func (a *App) RecordClusterFlags(cmd *cobra.Command) {
	a.ClusterFlags = nil
	for _, name := range clusterFlagNames {
		f := cmd.Flags().Lookup(name)
		if f == nil || !f.Changed {
			continue
		}
		value := f.Value.String()
		if list, isList := f.Value.(pflag.SliceValue); isList {
			value = strings.Join(list.GetSlice(), ",")
		}
		if name == "client-dir" && value != "" { // the user may paste the command in another directory
			if dir, err := a.AbsPath(value); err == nil {
				value = strings.TrimSuffix(dir, string(filepath.Separator)+".")
			}
		}
		// A login saves the server's address.
		a.ClusterFlags = append(a.ClusterFlags, ClusterFlag{Name: name, Value: value, onlyLogin: name == "server" && cmd.Name() == "login"})
	}
}

// AddClusterFlags returns message with the user's cluster flags after the name of each suggested command.
func (a *App) AddClusterFlags(message string) string {
	if len(a.ClusterFlags) == 0 || !strings.Contains(message, "llmos ") {
		return message
	}
	var result strings.Builder
	copied, skipUntil := 0, 0
	for _, match := range commandMentionPattern().FindAllStringSubmatchIndex(message, -1) {
		start := match[2]
		if start < skipUntil { // also true for a quoted string, which has no group
			continue
		}
		cmd, length := a.FindMentionedCommand(message[start:])
		rest := message[start+length:]
		if cmd == nil || articlePattern().MatchString(message[max(start-len(" another llmos"), 0):start]) || predicatePattern().MatchString(rest) {
			continue
		}
		if end := suggestionEndPattern().FindStringIndex(rest); end != nil {
			if rest[end[0]:end[1]] == " -- " { // the remainder of the line is the command of a job
				line, _, _ := strings.Cut(rest, "\n")
				skipUntil = start + length + len(line)
			}
			rest = rest[:end[0]]
		}
		result.WriteString(message[copied : start+length])
		result.WriteString(a.missingClusterFlags(cmd, strings.Fields(rest)))
		copied = start + length
	}
	return result.String() + message[copied:]
}

// FindMentionedCommand returns the command whose name follows the space at the start of text, or nil.
// length is the number of bytes up to the end of the name.
func (a *App) FindMentionedCommand(text string) (cmd *cobra.Command, length int) {
	for {
		word := commandWordPattern().FindStringSubmatch(text[length:])
		if word == nil {
			return cmd, length
		}
		next := a.findSubcommand(cmd, word[1])
		if next == nil {
			return cmd, length
		}
		cmd = next
		length += len(word[0])
	}
}

// findSubcommand returns a subcommand of parent, or nil. A nil parent stands for the root command.
func (a *App) findSubcommand(parent *cobra.Command, name string) *cobra.Command {
	if parent != nil {
		for _, cmd := range parent.Commands() {
			if cmd.Name() == name || cmd.HasAlias(name) {
				return cmd
			}
		}
		return nil
	}
	return a.BuildCommand(name)
}

// missingClusterFlags returns the text to insert between the name of cmd and its suggested arguments.
func (a *App) missingClusterFlags(cmd *cobra.Command, args []string) (text string) {
	has := func(name string) bool {
		return slices.ContainsFunc(args, func(arg string) bool { return arg == "--"+name || strings.HasPrefix(arg, "--"+name+"=") })
	}
	// For a daemon, --client-dir names a directory to write and selects no cluster.
	selectsCluster := cmd.Flags().Lookup("context") != nil || cmd.HasParent() && cmd.Parent().Name() == "context"
	if !selectsCluster || has("help") || has("client-dir") {
		return ""
	}
	for _, f := range a.ClusterFlags {
		isForOtherCluster := f.Name == "server" && has("context")
		if cmd.Flags().Lookup(f.Name) != nil && !has(f.Name) && !isForOtherCluster && (!f.onlyLogin || cmd.Name() == "login") {
			text += " --" + f.Name + " " + shellword.Quote(f.Value)
		}
	}
	return text
}

// messageWriter applies AddClusterFlags to each write, which must consist of whole messages.
type messageWriter struct {
	a  *App
	to io.Writer
}

// Write implements io.Writer.
func (w messageWriter) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.to, w.a.AddClusterFlags(string(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}
