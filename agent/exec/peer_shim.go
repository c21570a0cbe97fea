package exec

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	osexec "os/exec"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file lets a restarted agent start a shim in the Landlock domain of a running attempt. The
// thread that held the domain ended with the previous agent process, so a shim of the attempt starts
// the new shim instead.

// peerSocketFile is the socket on which a shim in an attempt's domain accepts these requests. A
// request has the format of an exec request. Its files are the new shim's stdin and mount namespace.
const peerSocketFile = "peer.sock"

// startPeerServer listens on the peer socket and returns a function that stops the server.
func (s *shim) startPeerServer() (stop func()) {
	l, err := listenUnixInDir(s.dir, "unixpacket", peerSocketFile)
	if err != nil {
		fmt.Fprintln(os.Stderr, "shim:", err)
		return func() {}
	}
	go func() {
		for {
			c, err := l.AcceptUnix()
			if err != nil {
				return
			}
			if isTrustedPeer(c) {
				writeExecResponse(c, execWireResponse{Started: startPeerShim(c) == nil})
			}
			c.Close()
		}
	}()
	return func() {
		l.Close()
		_ = os.Remove(filepath.Join(s.dir, peerSocketFile))
	}
}

// startPeerShim reads a request from c and starts the shim that it describes.
func startPeerShim(c *net.UnixConn) error {
	_ = c.SetReadDeadline(time.Now().Add(peerIOTimeout))
	request, files, err := readExecRequest(c)
	for _, f := range files {
		defer f.Close()
	}
	if err != nil || len(request.Command) == 0 {
		return fmt.Errorf("invalid request: %v", err)
	}
	// With CLONE_PARENT, the new shim is not a child of this shim, which would treat it as a process
	// of its task.
	_, err = syscall.ForkExec(request.Command[0], request.Command, &syscall.ProcAttr{Dir: "/", Env: request.Env,
		Files: []uintptr{files[0].Fd(), os.Stdout.Fd(), os.Stderr.Fd(), files[1].Fd(), files[2].Fd()},
		Sys:   &syscall.SysProcAttr{Setsid: true, Cloneflags: unix.CLONE_PARENT}})
	return err
}

// startThroughPeer makes a running shim of the attempt start cmd, which is the shim for the task in
// dir. It returns false if no shim did.
func startThroughPeer(dir, attemptDir string, cmd *osexec.Cmd) bool {
	request, err := json.Marshal(execWireRequest{Command: cmd.Args, Env: cmd.Env})
	if err != nil || len(cmd.ExtraFiles) == 0 {
		return false
	}
	fds := []int{int(cmd.Stdin.(*os.File).Fd())}
	for _, f := range cmd.ExtraFiles {
		fds = append(fds, int(f.Fd()))
	}
	for name := range ReadAttemptMembers(attemptDir) {
		c, err := dialUnixInDir(filepath.Join(filepath.Dir(dir), name), "unixpacket", peerSocketFile)
		if err != nil {
			continue
		}
		_ = c.SetDeadline(time.Now().Add(peerIOTimeout))
		var response execWireResponse
		if _, _, err = c.WriteMsgUnix(request, unix.UnixRights(fds...), nil); err == nil {
			err = json.NewDecoder(c).Decode(&response)
		}
		c.Close()
		// After a timeout the shim may still start, and a second shim must not share its socket.
		if response.Started || os.IsTimeout(err) {
			return true
		}
	}
	return false
}
