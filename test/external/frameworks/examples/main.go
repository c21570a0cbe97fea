// Command examples runs unmodified training scripts from the frameworks' own repositories with
// `llmos run` on a local cluster, and prints a table of the outcomes. scripts.txt lists the
// scripts, which are not part of this repository. Run the command with `make examples`. results.md
// holds the latest output.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// shapes lists the combinations of tasks and GPUs per task with which each script runs.
var shapes = []struct {
	name  string
	flags []string
}{
	{"1 x 1", []string{"--gpus", "1"}},
	{"1 x 4", []string{"--gpus", "4"}},
	{"4 x 1", []string{"-n", "4", "--gpus", "1"}},
}

func main() {
	bin := flag.String("bin", "bin", "folder of the built programs")
	from := flag.String("from", "", "folder with a clone of each repository, as OWNER/NAME")
	only := flag.String("only", "", "only scripts whose address or command has one of these words, comma-separated")
	shaped := flag.String("shapes", "", "only these shapes, such as 1x4,4x1")
	logs := flag.String("logs", "", "folder for what each script prints (default: not kept)")
	timeout := flag.Duration("patience", 10*time.Minute, "how long a script may take to its first step")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, *bin, *from, *only, *shaped, *logs, *timeout); err != nil {
		fmt.Fprintln(os.Stderr, "examples:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, bin, from, only, shaped, logs string, timeout time.Duration) error {
	all, err := parseScripts()
	if err != nil {
		return err
	}
	if from, err = filepath.Abs(from); err != nil {
		return err
	}
	c, err := startCluster(ctx, bin)
	if err != nil {
		return err
	}
	defer c.stop()
	head, line := "| script | command |", "|---|---|"
	for _, s := range shapes {
		head, line = head+" "+s.name+" |", line+"---|"
	}
	fmt.Println(head + "\n" + line)
	for i, s := range all {
		if !s.matches(strings.Split(only, ",")) {
			continue
		}
		row := fmt.Sprintf("| %s | `%s` |", s.link(), s.command)
		for _, shape := range shapes {
			short := strings.ReplaceAll(shape.name, " ", "")
			if shaped != "" && !slices.Contains(strings.Split(shaped, ","), short) {
				row += " not run |"
				continue
			}
			name := fmt.Sprintf("script-%d-%s", i+1, short)
			became, err := c.runScript(ctx, name, filepath.Join(from, s.repository, s.dir), s, shape.flags, logs, timeout)
			if err != nil {
				return err
			}
			fmt.Fprintf(os.Stderr, "%s %s, %s: %s\n", s.dir, s.command, shape.name, became)
			row += " " + strings.ReplaceAll(became, "|", `\|`) + " |"
		}
		fmt.Println(row)
	}
	return nil
}
