package rig

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"llmos/test/harness/wait"
)

// StartSSH starts an sshd on loopback that accepts only a new key. It returns the client's command.
// The client selects AES-GCM, which is faster than its default cipher.
func StartSSH(ctx context.Context, dir string) (ssh string, stop func(), err error) {
	key := filepath.Join(dir, "key")
	if out, err := exec.CommandContext(ctx, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key).CombinedOutput(); err != nil {
		return "", nil, fmt.Errorf("ssh-keygen: %w: %s", err, out)
	}
	port, err := FreePort()
	if err != nil {
		return "", nil, err
	}
	config := filepath.Join(dir, "sshd.conf")
	text := fmt.Sprintf("ListenAddress 127.0.0.1:%d\nHostKey %q\nAuthorizedKeysFile %q\n", port, key, key+".pub") +
		"AuthenticationMethods publickey\nStrictModes no\nUsePAM no\nPidFile none\nSubsystem sftp internal-sftp\n"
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
		if out, err := exec.CommandContext(ctx, "sh", "-c", ssh+" 127.0.0.1 true").CombinedOutput(); err != nil {
			return fmt.Errorf("ssh: %w: %s", err, out)
		}
		return nil
	})
	if err != nil {
		stop()
		return "", nil, err
	}
	return ssh, stop, nil
}
