package setup

import (
	"bytes"
	"cmp"
	"context"
	"embed"
	"errors"
	"io"
	"os/exec"
	"slices"
	"strings"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/shellword"
)

// This file runs the scripts in the directory scripts on a host, through the system's ssh.
//
// The remote command line is always readScript. Scripts, arguments, tokens and the sudo password
// travel on standard input, so neither the login shell nor the process list sees them.

//go:embed scripts
var scripts embed.FS

const (
	// readScript runs the first line of its input, and leaves the rest of the input to that script.
	// The text has no character that csh or fish would interpret between single quotes.
	readScript = `read -r script && eval "$(printf %b "$script")"`
	// marker separates a script's output from banners and the output of shell startup files.
	marker         = "\n--llmos-setup--\n"
	maxOutputBytes = 8 << 20
	errorLines     = 12

	exitSudoMissing = 90 // see scripts/become_root.sh
	exitSudoDenied  = 91
	exitSSHFailed   = 255
)

// SSH describes how to reach the hosts.
type SSH struct {
	ConfigFile   string
	Options      []string // values of ssh -o
	SudoPassword string
}

// userArgs returns the arguments with which the user would reach t.
func (s *SSH) userArgs(t Target) (args []string) {
	if s.ConfigFile != "" {
		args = append(args, "-F", s.ConfigFile)
	}
	for _, option := range s.Options {
		args = append(args, "-o", option)
	}
	if t.Port != "" {
		args = append(args, "-p", t.Port)
	}
	return args
}

// CommandLine returns an ssh command for the user to run.
func (s *SSH) CommandLine(t Target, extra ...string) string {
	return quote(slices.Concat([]string{"ssh"}, s.userArgs(t), extra, []string{t.Destination})...)
}

// command returns an ssh process. ssh uses the first value of each option, so the user's options
// override the options here.
func (s *SSH) command(ctx context.Context, t Target, extra []string, remote ...string) *exec.Cmd {
	defaults := []string{"-T", "-o", "BatchMode=yes", "-o", "ConnectTimeout=20", "-o", "ServerAliveInterval=15", "-o", "RemoteCommand=none", "-o", "ClearAllForwardings=yes"}
	cmd := exec.CommandContext(ctx, "ssh", slices.Concat(s.userArgs(t), defaults, extra, []string{"--", t.Destination}, remote)...)
	cmd.WaitDelay = time.Second // a ControlPersist or proxy process can keep the pipes open
	return cmd
}

// quote returns words as a command line for a POSIX shell.
func quote(words ...string) string {
	quoted := slices.Clone(words)
	for i, word := range words {
		if word == "" || strings.Trim(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789@%+=:,./_-") != "" {
			quoted[i] = shellword.SingleQuote(word)
		}
	}
	return strings.Join(quoted, " ")
}

// scriptLine returns the named scripts with their arguments as one line for readScript.
func scriptLine(args []string, names ...string) string {
	text := "set -- " + quote(args...) + "\n"
	for _, name := range names {
		script, err := scripts.ReadFile("scripts/" + name + ".sh")
		if err != nil {
			panic(err)
		}
		text += strings.ReplaceAll(string(script), "\r\n", "\n") // Git for Windows can convert the files
	}
	return strings.NewReplacer(`\`, `\\`, "\n", `\n`).Replace(text) + "\n"
}

// run runs a script as root on t and returns its output. input can be nil.
func (s *SSH) run(ctx context.Context, t Target, script string, input io.Reader, args ...string) (string, error) {
	cmd := s.command(ctx, t, nil, "sh -c '"+readScript+"'")
	cmd.Stdin = strings.NewReader(scriptLine([]string{readScript, marker}, "become_root") + s.SudoPassword + "\n" + scriptLine(args, "common", script))
	if input != nil {
		cmd.Stdin = io.MultiReader(cmd.Stdin, input)
	}
	var stdout, stderr limitedBuffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	err := cmd.Run()
	parts := strings.Split(stdout.String(), marker)
	if (err == nil || errors.Is(err, exec.ErrWaitDelay)) && len(parts) == 3 {
		return parts[1], nil
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return "", unavailablef("the host did not respond in time").Hint("check the connection with: %s", s.CommandLine(t))
	} else if ctx.Err() != nil {
		return "", context.Cause(ctx)
	}
	if cmd.ProcessState == nil {
		return "", invalidf("cannot run ssh: %w", err).Hint("install the OpenSSH client")
	}
	return "", s.explain(t, cmd.ProcessState.ExitCode(), stdout.String(), stderr.String())
}

func unavailablef(format string, args ...any) *fault.Error {
	return fault.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, format, args...)
}

// explain returns the error for a failed ssh process.
func (s *SSH) explain(t Target, code int, stdout, stderr string) error {
	_, scriptErrors, started := strings.Cut(stderr, marker)
	switch {
	case !started && strings.Contains(stderr, "HOST IDENTIFICATION HAS CHANGED"):
		return invalidf("the SSH host key has changed").Hint("find out why the key changed before you trust it; for details, run: %s", s.CommandLine(t))
	case !started && strings.Contains(stderr, "Host key verification failed"):
		return invalidf("the SSH host key is unknown").Hint("verify and accept the key by running: %s", s.CommandLine(t))
	case !started && code == exitSSHFailed:
		return unavailablef("cannot connect with SSH: %s", lastLines(stderr, 2)).Hint("this command must log in without a prompt: %s", s.CommandLine(t))
	case !started:
		return invalidf("the account did not run the command: %s", lastLines(stdout+"\n"+stderr, 2)).Hint("use an account that has a login shell and no forced command")
	case code == exitSSHFailed:
		return unavailablef("the SSH connection was lost: %s", lastLines(scriptErrors, 2)).Hint("run the same command again")
	case code == exitSudoMissing:
		return invalidf("the account is not root, and sudo is not installed").Hint("install sudo, or log in as root")
	case code == exitSudoDenied && s.SudoPassword != "":
		return invalidf("the account cannot use sudo: %s", lastLines(scriptErrors, 2)).Hint("check the sudo password, and check that the account is allowed to use sudo")
	case code == exitSudoDenied:
		return invalidf("the account cannot use sudo: %s", lastLines(scriptErrors, 2)).Hint("allow the account to use sudo, or log in as root; to enter a sudo password, add --ask-sudo-password")
	}
	return errors.New(strings.TrimPrefix(cmp.Or(lastLines(scriptErrors, errorLines), "the script failed without a message"), "llmos: "))
}

// lastLines returns the last n lines of text that are not empty. All but the first are indented.
func lastLines(text string, n int) string {
	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })
	return strings.Join(lines[max(0, len(lines)-n):], "\n    ")
}

// limitedBuffer discards the output after maxOutputBytes.
type limitedBuffer struct{ buffer bytes.Buffer }

func (b *limitedBuffer) Write(p []byte) (int, error) {
	b.buffer.Write(p[:min(len(p), maxOutputBytes-b.buffer.Len())])
	return len(p), nil
}

func (b *limitedBuffer) String() string { return b.buffer.String() }
