package cli

import (
	"github.com/spf13/pflag"

	"llmos/cmd/llmos/daemonconfig"
)

// rejectFlags returns an error if the command line contains one of the named flags, which would
// have no effect. situation completes the sentence "--flag cannot be used". Defaults from
// environment variables are not rejected, because they apply to many commands.
func rejectFlags(flags *pflag.FlagSet, situation, hint string, names ...string) error {
	for _, name := range names {
		if daemonconfig.IsOnCommandLine(flags.Lookup(name)) {
			return invalidInputf("--%s cannot be used %s", name, situation).Hint("%s", hint)
		}
	}
	return nil
}
