package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"time"

	"llmos/test/harness/rig"
	"llmos/test/harness/wait"
)

// startTimeout limits how long a process may take to start listening.
const startTimeout = 20 * time.Second

// testbed holds the running processes and the targets: the replica itself, the llmos gateway,
// nginx, Go's reverse proxy, and the installed peers.
type testbed struct {
	dir     string
	running []*exec.Cmd
	targets []*target
}

func startTestbed() (*testbed, error) {
	c := &testbed{}
	self, err := os.Executable()
	if err != nil {
		return c, err
	}
	if c.dir, err = os.MkdirTemp("", "bench-gateway-"); err != nil {
		return c, err
	}
	replica, err := c.startTarget("direct", func(listen string) *exec.Cmd { return exec.Command(self, "-role", "replica", listen) })
	if err != nil {
		return c, err
	}
	replica.pid = 0 // not a proxy, so its CPU time is not measured
	if _, err := c.startTarget("llmos", func(listen string) *exec.Cmd { return exec.Command(self, "-role", "llmos", listen, replica.addr) }); err != nil {
		return c, err
	}
	program, err := findNginx()
	if err != nil {
		return c, err
	}
	if _, err := c.startTarget("nginx", func(listen string) *exec.Cmd { return c.nginxCommand(program, listen, replica.addr) }); err != nil {
		return c, err
	}
	_, err = c.startTarget("Go's proxy", func(listen string) *exec.Cmd { return exec.Command(self, "-role", "go", listen, replica.addr) })
	if err != nil {
		return c, err
	}
	return c, c.startPeers(replica.addr)
}

// startTarget starts a process on a free port and waits until the process accepts connections.
func (t *testbed) startTarget(name string, command func(listen string) *exec.Cmd) (*target, error) {
	port, err := rig.FreePort()
	if err != nil {
		return nil, err
	}
	listen := fmt.Sprintf("127.0.0.1:%d", port)
	cmd := command(listen)
	cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM} // stop the child even if this process is killed
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	t.running = append(t.running, cmd)
	w := &target{name: name, addr: listen, pid: cmd.Process.Pid}
	t.targets = append(t.targets, w)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	if err := wait.Poll(ctx, func() error {
		conn, err := net.Dial("tcp", listen)
		if err != nil {
			return err
		}
		return conn.Close()
	}); err != nil {
		return nil, fmt.Errorf("%s is not listening: %w", name, err)
	}
	return w, nil
}

func (t *testbed) stop() {
	for _, cmd := range t.running {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		_ = cmd.Wait()
	}
	if t.dir != "" {
		_ = os.RemoveAll(t.dir)
	}
}

// findNginx returns the path of nginx. If nginx is not installed, findNginx extracts it from the
// Debian package into the user's cache directory.
func findNginx() (string, error) {
	if path, err := exec.LookPath("nginx"); err == nil {
		return path, nil
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "llmos", "nginx")
	path := filepath.Join(dir, "usr/sbin/nginx")
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	unpack := exec.Command("sh", "-c", "apt-get download nginx || { apt-get update && apt-get download nginx; } && dpkg -x nginx_*.deb . && rm nginx_*.deb")
	unpack.Dir = dir
	if out, err := unpack.CombinedOutput(); err != nil {
		return "", errors.Join(fmt.Errorf("nginx is needed to compare with; install it: %s", out), err)
	}
	return path, nil
}

// nginxCommand returns a command that runs nginx as a proxy. It enables keep-alive on both sides,
// as the nginx documentation recommends for performance.
func (t *testbed) nginxCommand(program, listen, backend string) *exec.Cmd {
	conf := fmt.Sprintf(`daemon off;
worker_processes %d;
pid %[2]s/pid;
error_log stderr crit;
events { worker_connections 4096; }
http {
  access_log off;
  client_body_buffer_size 512k;
  client_body_temp_path %[2]s/body;
  proxy_temp_path %[2]s/proxy;
  fastcgi_temp_path %[2]s/fastcgi;
  uwsgi_temp_path %[2]s/uwsgi;
  scgi_temp_path %[2]s/scgi;
  keepalive_requests 100000000;
  upstream replica { server %[3]s; keepalive 512; keepalive_requests 100000000; }
  server {
    listen %[4]s;
    location / {
      proxy_pass http://replica;
      proxy_http_version 1.1;
      proxy_set_header Connection "";
    }
  }
}
`, runtime.NumCPU(), t.dir, backend, listen)
	path := filepath.Join(t.dir, "nginx.conf")
	if err := os.WriteFile(path, []byte(conf), 0o600); err != nil {
		return exec.Command("false")
	}
	return exec.Command(program, "-p", t.dir, "-c", path)
}
