package cli

import (
	"context"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/cli/clibase"
	pb "llmos/proto/llmos/v1"
)

// This file implements shell completion for the names of jobs, services, nodes, queues and
// artifacts. The type of each argument comes from the placeholders in the command's usage line,
// such as JOB or [NODE].
//
// Completion must not block the shell. After an error or a timeout it offers nothing and prints
// nothing. The candidates are limited to objects that the caller may see.

const (
	completionTimeout         = 250 * time.Millisecond // keeps the total delay under 300 ms
	maxActiveJobCompletions   = 200                    // pending or running jobs, which are listed first
	maxFinishedJobCompletions = 100
	maxArtifactCompletions    = 1000
)

// completionDialer connects to the cluster using the flags of cmd, without printing anything. The
// done function closes the client.
type completionDialer func(cmd *cobra.Command) (c pb.ClusterServiceClient, done func(), err error)

// completionSource returns the candidates for an argument. prefix is the text typed so far.
type completionSource func(ctx context.Context, c pb.ClusterServiceClient, prefix string) []string

// completionsByArgument maps the placeholders in usage lines to completion sources.
var completionsByArgument = map[string]completionSource{"JOB": completeJobs, "JOB[.RANK]": completeActiveJobs, "SERVICE": completeServices, "NODE": completeNodes, "QUEUE": completeQueues,
	"NAME[:TAG|@VERSION]": completeArtifacts, "NAME[:TAG]": completeArtifacts}

// completionsByParentCommand overrides completionsByArgument for the subcommands of a given
// command.
var completionsByParentCommand = map[string]map[string]completionSource{"data": {"NAME": completeArtifacts}, "queue": {"NAME": completeQueues}}

// activeJobCommands lists the commands that apply only to unfinished jobs.
var activeJobCommands = []string{"stop", "update", "notebook", "attach", "signal"}

var completionsByFlag = map[string]completionSource{"queue": completeQueues, "as-queue": completeQueues, "again": completeJobs, "continue": completeJobs, "after": completeJobs, "resume": completeJobs}

// registerCompletions sets up argument and flag completion for all commands below root.
func registerCompletions(root *cobra.Command, ask completionDialer) {
	for _, cmd := range root.Commands() {
		registerCompletions(cmd, ask)
		if all, more := completionSourcesFromUsage(cmd); len(all) > 0 && cmd.ValidArgsFunction == nil {
			cmd.ValidArgsFunction = func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
				at := len(args)
				if more {
					at = min(at, len(all)-1)
				}
				if at >= len(all) || all[at] == nil {
					return nil, cobra.ShellCompDirectiveDefault // complete file names
				}
				found := slices.DeleteFunc(fetchCompletions(cmd, ask, all[at], prefix), func(name string) bool { return slices.Contains(args, trimCompletionDescription(name)) })
				return found, cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
			}
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if find := completionsByFlag[f.Name]; find != nil {
				_ = cmd.RegisterFlagCompletionFunc(f.Name, func(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) { // fails if the flag already has a completion
					return fetchCompletions(cmd, ask, find, prefix), cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
				})
			}
		})
	}
}

// completionSourcesFromUsage returns the completion source for each argument in the usage line of
// cmd. more reports whether the last argument can be repeated.
func completionSourcesFromUsage(cmd *cobra.Command) (all []completionSource, more bool) {
	for _, word := range strings.Fields(cmd.Use)[1:] {
		if word == "--" || strings.HasPrefix(word, "[--") || strings.HasPrefix(word, "(") {
			break
		}
		if strings.HasPrefix(word, "[") {
			word = strings.TrimSuffix(word[1:], "]")
		}
		word, more = strings.CutSuffix(word, "...")
		find := completionsByArgument[word]
		if parent := cmd.Parent(); parent != nil && completionsByParentCommand[parent.Name()][word] != nil {
			find = completionsByParentCommand[parent.Name()][word]
		}
		if word == "JOB" && slices.Contains(activeJobCommands, cmd.Name()) {
			find = completeActiveJobs
		}
		all = append(all, find)
	}
	if !slices.ContainsFunc(all, func(q completionSource) bool { return q != nil }) {
		return nil, false
	}
	return all, more
}

// fetchCompletions returns the candidates that start with prefix, or nil after completionTimeout.
func fetchCompletions(cmd *cobra.Command, ask completionDialer, find completionSource, prefix string) []string {
	ctx, cancel := context.WithTimeout(cmd.Context(), completionTimeout)
	defer cancel()
	cmd.SetContext(ctx)
	found := make(chan []string, 1)
	go func() {
		c, done, err := ask(cmd)
		if err != nil {
			found <- nil
			return
		}
		defer done()
		found <- find(ctx, c, prefix)
	}()
	select {
	case all := <-found:
		return slices.DeleteFunc(all, func(name string) bool { return !strings.HasPrefix(name, prefix) })
	case <-ctx.Done(): // the process is about to exit, which ends the request
		return nil
	}
}

// trimCompletionDescription removes the tab-separated description from a candidate.
func trimCompletionDescription(name string) string { return strings.SplitN(name, "\t", 2)[0] }

// dialForCompletion is the completionDialer of the CLI.
func dialForCompletion(a *clibase.App, cmd *cobra.Command) (pb.ClusterServiceClient, func(), error) {
	quiet, c := *a, &clibase.ConnectionFlags{}
	quiet.ErrOut = io.Discard
	if err := applyEnvToFlags(&quiet, cmd); err != nil {
		return nil, nil, err
	}
	c.ClientDir, _ = cmd.Flags().GetString("client-dir") // commands without these flags use the defaults
	c.Context, _ = cmd.Flags().GetString("context")
	c.Servers, _ = cmd.Flags().GetStringSlice("server")
	s, err := quiet.OpenSession(cmd.Context(), c)
	if err != nil {
		return nil, nil, err
	}
	return s.ClusterServiceClient, s.SaveAndClose, nil
}
