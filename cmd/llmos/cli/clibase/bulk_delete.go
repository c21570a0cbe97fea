package clibase

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/proto/fault"
	"llmos/proto/util/humanize"
	"llmos/server/jobspec"
)

// AgeFlag is the --older-than flag.
type AgeFlag struct {
	Text string
	age  time.Duration
}

// Parse validates the flag --older-than, if the command line has it.
func (f *AgeFlag) Parse(cmd *cobra.Command) error {
	if !cmd.Flags().Changed("older-than") {
		return nil
	}
	ms, err := jobspec.ParseDuration(f.Text)
	if err != nil {
		return fault.From(err).At("--older-than", 0)
	}
	const maxAgeMS = 100 * 365 * 24 * 3600 * 1000 // longer ages could overflow
	f.age = time.Duration(min(ms, maxAgeMS)) * time.Millisecond
	return nil
}

// Accepts reports whether an object of the given age is selected.
func (f *AgeFlag) Accepts(age time.Duration) bool { return f.age == 0 || age > f.age }

// ConfirmDeletion prompts on a terminal, unless yes is set. It reports whether to continue.
func (a *App) ConfirmDeletion(yes bool, cost string) bool {
	return yes || !CanPrompt(a.In, a.ErrTTY) || PromptToContinue(a.In, a.MessageErrOut(), cost)
}

// SummarizeNames lists the first names and counts the others.
func SummarizeNames(names []string) string {
	const shown = 5
	if len(names) <= shown {
		return humanize.JoinWithAnd(names)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}

// DeletedVerb returns "deleted", or "would delete" for a dry run.
func DeletedVerb(dryRun bool) string {
	if dryRun {
		return "would delete"
	}
	return "deleted"
}
