package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// runRsync implements method.run with rsync over SSH. Each duration includes a sync of the new files.
func runRsync(ctx context.Context, snapshot, dir string) (push, pull sample, err error) {
	ssh, stop, err := startSSH(ctx, dir)
	if err != nil {
		return push, pull, err
	}
	defer stop()
	const script = `rsync -rL -e "$0" "$1/" "$2" && sync "$3" "$3"/*`
	stored := filepath.Join(dir, "stored")
	pulled := filepath.Join(dir, modelName)
	push.took, err = timed(exec.CommandContext(ctx, "sh", "-c", script, ssh, snapshot, "127.0.0.1:"+stored, stored))
	if err != nil {
		return push, pull, err
	}
	pull.took, err = timed(exec.CommandContext(ctx, "sh", "-c", script, ssh, "127.0.0.1:"+stored, pulled, pulled))
	return push, pull, err
}

// startSSH starts an sshd on loopback that accepts only a new key. It returns the client's command.
// The client selects AES-GCM, which is faster than its default cipher.
func startSSH(ctx context.Context, dir string) (ssh string, stop func(), err error) {
	key := filepath.Join(dir, "key")
	if _, err := timed(exec.CommandContext(ctx, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)); err != nil {
		return "", nil, err
	}
	port, err := rig.FreePort()
	if err != nil {
		return "", nil, err
	}
	config := filepath.Join(dir, "sshd.conf")
	text := fmt.Sprintf("ListenAddress 127.0.0.1:%d\nHostKey %q\nAuthorizedKeysFile %q\n", port, key, key+".pub") +
		"AuthenticationMethods publickey\nStrictModes no\nUsePAM no\nPidFile none\n"
	if err := os.WriteFile(config, []byte(text), 0o644); err != nil {
		return "", nil, err
	}
	_ = os.MkdirAll("/run/sshd", 0o755) // sshd needs the directory only as root
	sshd := exec.Command("/usr/sbin/sshd", "-D", "-e", "-f", config)
	if err := sshd.Start(); err != nil {
		return "", nil, err
	}
	stop = func() {
		_ = sshd.Process.Kill()
		_ = sshd.Wait()
	}
	ssh = fmt.Sprintf("ssh -F none -p %d -i %q -c aes128-gcm@openssh.com", port, key) +
		" -o BatchMode=yes -o IdentitiesOnly=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null"
	ctx, cancel := context.WithTimeout(ctx, wait.Timeout)
	defer cancel()
	err = wait.Poll(ctx, func() error {
		_, err := timed(exec.CommandContext(ctx, "sh", "-c", ssh+" 127.0.0.1 true"))
		return err
	})
	if err != nil {
		stop()
		return "", nil, err
	}
	return ssh, stop, nil
}
