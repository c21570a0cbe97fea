package datacmd

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/fault"
	"llmos/proto/limits"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/textfile/open"
	"llmos/server/api"
)

// This file implements `llmos secret`, which manages the secrets of a queue. The cluster encrypts
// the values and never returns them to users.

const secretExample = "  llmos secret set vision/hf-token < ~/.cache/huggingface/token\n  llmos run --secret HF_TOKEN=hf-token:env --queue vision -- python train.py"

// SecretCommand returns the `llmos secret` command.
func SecretCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "secret", Short: "Manage secrets, such as access tokens, for jobs", Args: clibase.RequireArgCount(0, 0, "a subcommand"), Example: secretExample,
		Long: `Manage secrets, such as access tokens and passwords. A secret belongs to a queue, and jobs in that
queue and its child queues can use the secret. A personal secret belongs to you, and only your own
jobs receive it. The servers store secrets encrypted.

To pass a secret to a job, use "llmos run --secret" or the "secrets" field of the job file.`,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() }}
	cmd.AddCommand(secretSetCommand(a), secretLoginCommand(a), secretListCommand(a), secretRemoveCommand(a))
	return cmd
}

func secretSetCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "set QUEUE/NAME", Short: "Create or update a secret from standard input", Args: clibase.RequireArgCount(1, 1, "one secret, such as vision/hf-token"), Example: secretExample,
		Long: `Create or update a secret with the value from standard input. If the value is a single line, llmos
removes the trailing newline.

The secret's path determines which jobs can use the secret:
  QUEUE/NAME  jobs in QUEUE and its child queues
  /NAME       all jobs
  NAME        jobs in your own queue

With --personal, only the jobs that you submit afterwards receive the secret NAME. For those jobs, it
overrides a queue's secret of the same name. Operators and administrators can still read the value
with "llmos exec" in such a job. If you share the job, so can the members of its queue.

No command displays a secret's value. Only tasks that request the secret receive the value. After
you update a secret, running tasks keep the previous value.`}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	personal := cmd.Flags().Bool("personal", false, "store a personal secret, which only your own jobs receive")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		queue, name, err := parseSecretArgument(args[0], *personal)
		if err != nil {
			return err
		}
		value, err := readSecretValue(cmd.Context(), a)
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewSecretServiceClient(s).SetSecret(ctx, &pb.SetSecretRequest{Queue: queue, Name: name, Value: value})
			if err != nil {
				return err
			}
			if resp.ReplacedUser != "" {
				a.Eprintf("note: you replaced the value that %s set, for all jobs that use secret %s\n", resp.ReplacedUser, args[0])
				a.Eprintf("to store a secret for only your own jobs, run: llmos secret set --personal %s < FILE\n", name)
			}
			return a.PrintResult(&output, resp, func() { a.Printf("stored secret %s, version %d\n", args[0], resp.Version) })
		})
	}
	return cmd
}

// parseSecretArgument returns the queue and the name for a request.
func parseSecretArgument(arg string, personal bool) (queue, name string, err error) {
	queue, name = splitSecretPath(arg)
	if !personal {
		return queue, name, nil
	}
	if queue != "" {
		return "", "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "--personal cannot be used with a queue").
			Hint("use only the secret's name: --personal %s", name)
	}
	return api.PersonalQueue, name, nil
}

// splitSecretPath splits QUEUE/NAME into queue and name. For /NAME, the queue is the root.
func splitSecretPath(path string) (queue, name string) {
	i := strings.LastIndexByte(path, '/')
	if i == 0 {
		return "/", path[1:]
	}
	return path[:max(i, 0)], path[i+1:]
}

// readSecretValue reads a secret from standard input. It stops reading once the size limit is
// exceeded.
func readSecretValue(ctx context.Context, a *clibase.App) ([]byte, error) {
	if f, is := a.In.(*os.File); is && term.IsTerminal(int(f.Fd())) {
		a.Eprintf("enter the secret, and then press Ctrl-D on an empty line (to read the secret from a file, use < FILE)\n")
	}
	in := open.CancelableReader(ctx, a.In)
	defer in.Close()
	value, err := io.ReadAll(io.LimitReader(in, limits.SecretBytes+1))
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil {
		return nil, fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "cannot read the secret: %w", err)
	}
	if len(value) > limits.SecretBytes {
		return nil, api.SecretTooLongError(0)
	}
	return trimSingleLineNewline(value), nil
}

// trimSingleLineNewline removes the trailing newline if value is a single line of text. echo adds a
// newline, which would make a token invalid.
func trimSingleLineNewline(value []byte) []byte {
	line := bytes.TrimSuffix(bytes.TrimSuffix(value, []byte("\n")), []byte("\r"))
	if !utf8.Valid(line) || bytes.ContainsFunc(line, unicode.IsControl) {
		return value
	}
	return line
}

func secretListCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "ls [QUEUE]", Short: "List secrets and the jobs that use them", Args: clibase.RequireArgCount(0, 1, "at most one queue"), Example: "  llmos secret ls"}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewSecretServiceClient(s).ListSecrets(ctx, &pb.ListSecretsRequest{Queue: strings.Join(args, "")})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() {
				clibase.ReplaceUserIDs(ctx, s, resp.Secrets, func(v *pb.SecretView) *string { return &v.User })
				showSecrets(a, resp.Secrets)
			})
		})
	}
	return cmd
}

func showSecrets(a *clibase.App, all []*pb.SecretView) {
	if len(all) == 0 {
		a.Eprintf("no secrets found; to create a secret, run: llmos secret set QUEUE/NAME < FILE\n")
		return
	}
	w := tabwriter.NewWriter(a.Out, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintln(w, "SECRET\tVERSION\tSET\tBY\tUSED BY")
	for _, k := range all {
		used := strings.Join(k.UsedBy, ", ")
		if used == "" {
			used = "-"
		}
		name := strings.TrimSuffix(k.Queue, "/") + "/" + k.Name
		if k.Queue == api.PersonalQueue {
			name = k.Name + " (personal)"
		}
		fmt.Fprintln(w, strings.Join([]string{name, strconv.FormatUint(k.Version, 10),
			time.UnixMilli(k.SetMs).In(a.Location).Format(time.DateOnly), k.User, used}, "\t"))
	}
}

func secretRemoveCommand(a *clibase.App) *cobra.Command {
	cmd := &cobra.Command{Use: "rm QUEUE/NAME", Short: "Delete a secret", Args: clibase.RequireArgCount(1, 1, "one secret, such as vision/hf-token"), Example: "  llmos secret rm vision/hf-token",
		Long: `Delete a secret. Running tasks keep their copy of the value. New tasks that require the secret fail
to start.

If the secret has leaked, also revoke the credential with the provider that issued it.`}
	var c clibase.ConnectionFlags
	var output clibase.OutputFormat
	c.AddFlags(cmd)
	output.AddFlag(cmd)
	personal := cmd.Flags().Bool("personal", false, "delete one of your personal secrets")
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		queue, name, err := parseSecretArgument(args[0], *personal)
		if err != nil {
			return err
		}
		return a.WithSession(cmd, &c, func(ctx context.Context, s *clibase.Session) error {
			resp, err := pb.NewSecretServiceClient(s).RemoveSecret(ctx, &pb.RemoveSecretRequest{Queue: queue, Name: name})
			if err != nil {
				return err
			}
			return a.PrintResult(&output, resp, func() { a.Printf("deleted secret %s\n", args[0]) })
		})
	}
	return cmd
}
