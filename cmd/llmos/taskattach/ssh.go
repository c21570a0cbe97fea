package taskattach

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"

	"github.com/pkg/sftp"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/shellword"
)

// This file gives SSH clients, including scp, rsync and editors, access to running tasks. An SSH
// config entry sets `llmos ssh-proxy` as the ProxyCommand. That command serves SSH over standard
// input and output, and translates requests to the exec and forward RPCs. No network port is
// opened, and the usual authorization applies.

// SSHHostSuffix is appended to a job ID to form an SSH host name, so that one wildcard entry covers
// all jobs.
const SSHHostSuffix = ".llmos"

// SSHConfigEntry returns the ssh_config entry for llmos jobs. self is the path of the llmos binary.
//
// Host key checking is disabled because each connection uses a new host key and runs over a local
// pipe, which cannot be intercepted from the network. The host name is quoted because it may come
// from an untrusted URL.
func SSHConfigEntry(self string, flags, jobs []string) (string, error) {
	hosts := "*" + SSHHostSuffix
	for _, job := range jobs {
		if strings.ContainsAny(job, " \t\r\n\"*?!,#") {
			return "", fault.New(pb.ErrorKind_ERROR_KIND_INVALID, "invalid job name %s", fault.Quoted(job)).Hint("to list the jobs, run: llmos ps")
		}
		hosts += " " + job
	}
	command := ""
	for _, word := range append([]string{self, "ssh-proxy"}, flags...) {
		command += quoteProxyWord(runtime.GOOS, strings.ReplaceAll(word, "%", "%%")) + " "
	}
	return fmt.Sprintf("Host %s\n  ProxyCommand %s%s\n  StrictHostKeyChecking no\n  UserKnownHostsFile /dev/null\n  LogLevel ERROR\n", hosts, command, quoteProxyWord(runtime.GOOS, "%n")), nil
}

// quoteProxyWord quotes one word of a ProxyCommand. On Windows, double quotes and forward slashes
// work both in the system's OpenSSH, which uses no shell, and in Git's OpenSSH, which uses sh.
func quoteProxyWord(goos, word string) string {
	if goos == "windows" {
		return `"` + strings.ReplaceAll(word, `\`, "/") + `"`
	}
	return shellword.SingleQuote(word)
}

// ServeSSH serves one SSH client over in and out, as if a rank of the job were an SSH host.
// It calls onError for each failure that affects only one channel.
func ServeSSH(ctx context.Context, cluster pb.ClusterServiceClient, job string, rank int32, in io.Reader, out io.Writer, onError func(error)) error {
	t := &sshServer{cluster: cluster, job: job, rank: rank, onError: onError}
	return t.serve(ctx, stdioConn{in, out})
}

// ServeSFTP serves the SFTP protocol over in and out until in ends. Paths are relative to the working directory.
func ServeSFTP(in io.Reader, out io.Writer) error {
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	server, err := sftp.NewServer(stdioConn{in, out}, sftp.WithServerWorkingDirectory(here))
	if err != nil {
		return err
	}
	if err = server.Serve(); errors.Is(err, io.EOF) {
		return nil
	}
	return err
}
