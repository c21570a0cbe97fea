package cli

import "github.com/spf13/cobra"

// CommandTree returns a new root command with all subcommands. The tests of the manual use the tree
// to generate the reference and to check examples.
func CommandTree() *cobra.Command {
	root := rootCommand(newApp())
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	return root
}
