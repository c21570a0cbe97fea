package cli

import (
	"github.com/spf13/cobra"

	"llmos/cmd/llmos/cli/clibase"
)

// CommandTree returns a new root command with all subcommands. The tests of the manual use the tree
// to generate the reference and to check examples.
func CommandTree() *cobra.Command {
	root := rootCommand(clibase.NewApp())
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	return root
}
