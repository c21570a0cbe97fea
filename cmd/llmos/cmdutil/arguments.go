package cmdutil

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/daemon/daemonconfig"
)

// RequireArgCount returns a validator for the number of arguments. A negative maxCount means no
// limit. what describes the expected arguments in the error message.
func RequireArgCount(minCount, maxCount int, what string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) >= minCount && (maxCount < 0 || len(args) <= maxCount) {
			return nil
		}
		e := InvalidInputf("%s takes %s", cmd.CommandPath(), what)
		return e.Hint("for example: %s", strings.TrimSpace(strings.SplitN(cmd.Example, "\n", 2)[0]))
	}
}

// RejectFlags returns an error if the command line contains one of the named flags, which would
// have no effect. situation completes the sentence "--flag cannot be used". Defaults from
// environment variables are not rejected, because they apply to many commands.
func RejectFlags(flags *pflag.FlagSet, situation, hint string, names ...string) error {
	for _, name := range names {
		if daemonconfig.IsOnCommandLine(flags.Lookup(name)) {
			return InvalidInputf("--%s cannot be used %s", name, situation).Hint("%s", hint)
		}
	}
	return nil
}
