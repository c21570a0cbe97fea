package clibase

import "github.com/spf13/cobra"

// downloadResult is the JSON output of the commands that download files.
type downloadResult struct {
	Paths []string `json:"paths"`
}

// ReportDownloadsAs makes a successful command print one downloadResult if the user selects JSON.
func (a *App) ReportDownloadsAs(cmd *cobra.Command, format *OutputFormat) {
	download := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !format.JSON || len(args) == 0 { // without arguments, `checkpoints pull` downloads nothing
			return download(cmd, args)
		}
		a.downloads = &downloadResult{Paths: []string{}}
		if err := download(cmd, args); err != nil {
			return err
		}
		return a.PrintJSONValue(a.downloads)
	}
}

// ReportDownload reports a file or a directory that is complete.
func (a *App) ReportDownload(path string) {
	if a.downloads == nil {
		a.PrintData("%s\n", path)
		return
	}
	a.downloads.Paths = append(a.downloads.Paths, path)
}
