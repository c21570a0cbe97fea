package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"llmos/test/harness/wait"
)

// externalMethods returns the methods that use rsync and scp, omitting programs that are not
// installed. These methods time the whole command, as a user would experience it.
func externalMethods() (out []transferMethod) {
	add := func(program string, p ...transferMethod) {
		if _, err := exec.LookPath(program); err != nil {
			fmt.Printf("  %s is not installed; it is left out\n", program)
			return
		}
		out = append(out, p...)
	}
	add("rsync", transferMethod{name: "rsync", serve: serveRsync, fetch: fetchRsync()},
		transferMethod{name: "rsync_zstd", serve: serveRsync, fetch: fetchRsync("--compress", "--compress-choice=zstd", "--compress-level=1")})
	add("/usr/sbin/sshd", transferMethod{name: "scp", serve: serveSSH, fetch: fetchSCP})
	return out
}

func serveRsync(l *testbed, source int, file string) (func(), error) {
	config := l.path("rsyncd.conf")
	text := fmt.Sprintf("port = %d\naddress = %s\nuse chroot = no\nuid = root\ngid = root\n[files]\npath = %s\nread only = yes\n", rsyncPort, hostIP(source), filepath.Dir(file))
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		return nil, err
	}
	return startDaemon(source, rsyncPort, hostCommand(source, "rsync", "--daemon", "--no-detach", "--config", config))
}

func fetchRsync(flags ...string) func(context.Context, *testbed, int, int, string, string) (float64, error) {
	return func(ctx context.Context, _ *testbed, source, receiver int, file, into string) (float64, error) {
		args := append(append([]string{"--whole-file", "--inplace"}, flags...), fmt.Sprintf("rsync://%s:%d/files/%s", hostIP(source), rsyncPort, filepath.Base(file)), into+"/file")
		return runTimed(ctx, hostCommand(receiver, "rsync", args...))
	}
}

// serveSSH starts an sshd that accepts only a key generated for this run.
func serveSSH(l *testbed, source int, _ string) (func(), error) {
	for _, name := range []string{"host", "user"} {
		if _, err := os.Stat(l.path(name)); err == nil {
			continue
		}
		if out, err := exec.Command("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", l.path(name)).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("ssh-keygen: %w: %s", err, out)
		}
	}
	config := l.path("sshd.conf")
	text := fmt.Sprintf("Port %d\nListenAddress %s\nHostKey %s\nAuthorizedKeysFile %s\nStrictModes no\nPermitRootLogin yes\nUsePAM no\nPidFile none\nSubsystem sftp internal-sftp\n",
		sshPort, hostIP(source), l.path("host"), l.path("user.pub"))
	if err := errors.Join(os.WriteFile(config, []byte(text), 0o644), os.MkdirAll("/run/sshd", 0o755)); err != nil {
		return nil, err
	}
	return startDaemon(source, sshPort, hostCommand(source, "/usr/sbin/sshd", "-D", "-e", "-f", config))
}

func fetchSCP(ctx context.Context, l *testbed, source, receiver int, file, into string) (float64, error) {
	return runTimed(ctx, hostCommand(receiver, "scp", "-q", "-P", fmt.Sprint(sshPort), "-i", l.path("user"), "-o", "StrictHostKeyChecking=no",
		"-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR", fmt.Sprintf("root@%s:%s", hostIP(source), file), into+"/file"))
}

// startDaemon starts cmd and waits until the port on the source host accepts connections. The
// benchmark's own network namespace has a link to each host.
func startDaemon(source, port int, cmd *exec.Cmd) (func(), error) {
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	stop := func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }
	ctx, cancel := context.WithTimeout(context.Background(), wait.Timeout)
	defer cancel()
	if err := wait.Poll(ctx, func() error {
		conn, err := net.DialTimeout("tcp", net.JoinHostPort(hostIP(source), fmt.Sprint(port)), time.Second)
		if err != nil {
			return err
		}
		return conn.Close()
	}); err != nil {
		stop()
		return nil, fmt.Errorf("%s is not listening: %w", cmd, err)
	}
	return stop, nil
}
