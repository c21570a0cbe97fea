package jobsubmit

import (
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// otherFlagsTitle is the heading of the flags that no group names.
const otherFlagsTitle = "Other flags"

// JobFlagGroups lists the help sections of the commands that describe a job, in display order.
var JobFlagGroups = []struct {
	Title string
	Names []string
}{
	{"Common flags", []string{
		"name", "tasks", "gpus", "cpu", "memory", "image", "env", "queue", "time-limit", "wait",
		"follow", "no-wait", "replicas", "idle", "keep", "port", "no-browser", "files", "output",
		"help",
	}},
	{"Service flags", []string{"model", "health", "engine", "stop-first", "allow-fewer-replicas"}},
	{"Resource and placement flags", []string{
		"gpu-model", "gpu-share", "gpu-memory", "disk", "where", "within", "reservation",
	}},
	{"Code and dependency flags", []string{
		"workdir", "code", "code-limit", "requirements", "extras", "dependency-groups", "setup",
		"no-environment",
	}},
	{"Data flags", []string{"input", "save", "volume", "size", "mount", "secret", "store"}},
	{"Scheduling flags", []string{
		"priority", "after", "expected", "deadline", "cron", "time-zone", "overlap",
	}},
	{"Checkpoint and restart flags", []string{
		"retries", "again", "continue", "resume", "checkpoint", "checkpoint-memory",
		"checkpoint-path",
	}},
	{"Array and sweep flags", []string{"array", "parallel", "param", "param-file", "metric", "goal", "stored-model"}},
	{otherFlagsTitle, nil},
	{"Connection flags", []string{"client-dir", "context", "server", "timeout"}},
}

func jobFlagGroupTitle(name string) string {
	for _, group := range JobFlagGroups {
		if slices.Contains(group.Names, name) {
			return group.Title
		}
	}
	return otherFlagsTitle
}

// PrintJobCommandUsage is a cobra usage function that lists the flags under the headings of
// JobFlagGroups. The flags of a group appear in the order of their registration.
func PrintJobCommandUsage(cmd *cobra.Command) error {
	cmd.Printf("Usage:\n  %s\n\nExamples:\n%s\n", cmd.UseLine(), cmd.Example)
	for _, group := range JobFlagGroups {
		flags := pflag.NewFlagSet(group.Title, pflag.ContinueOnError)
		flags.SortFlags = false
		cmd.Flags().VisitAll(func(flag *pflag.Flag) {
			if jobFlagGroupTitle(flag.Name) == group.Title {
				flags.AddFlag(flag)
			}
		})
		if flags.HasAvailableFlags() {
			cmd.Printf("\n%s:\n%s", group.Title, flags.FlagUsages())
		}
	}
	return nil
}
