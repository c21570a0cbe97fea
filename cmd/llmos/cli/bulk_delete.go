package cli

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"llmos/proto/fault"
	"llmos/server/jobspec"
)

// ageFlag is the --older-than flag.
type ageFlag struct {
	text string
	age  time.Duration
}

func (f *ageFlag) parse(cmd *cobra.Command) error {
	if !cmd.Flags().Changed("older-than") {
		return nil
	}
	ms, err := jobspec.ParseDuration(f.text)
	if err != nil {
		return fault.From(err).At("--older-than", 0)
	}
	const maxAgeMS = 100 * 365 * 24 * 3600 * 1000 // longer ages could overflow
	f.age = time.Duration(min(ms, maxAgeMS)) * time.Millisecond
	return nil
}

// accepts reports whether an object of the given age is selected.
func (f *ageFlag) accepts(age time.Duration) bool { return f.age == 0 || age > f.age }

// confirmDeletion prompts on a terminal, unless yes is set. It reports whether to continue.
func (a *app) confirmDeletion(yes bool, cost string) bool {
	return yes || !canPrompt(a.in, a.errTTY) || promptToContinue(a.in, a.messageErrOut(), cost)
}

// summarizeNames lists the first names and counts the others.
func summarizeNames(names []string) string {
	const shown = 5
	if len(names) <= shown {
		return joinWithAnd(names)
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}

func deletedVerb(dryRun bool) string {
	if dryRun {
		return "would delete"
	}
	return "deleted"
}
