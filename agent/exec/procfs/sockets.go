package procfs

import (
	"bufio"
	"encoding/hex"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file finds the sockets that listen on a port, and the sockets that a process has open.
// Package exec matches the two by inode to find a task's listener.

// tcpListen is the state of a listening socket in /proc/net/tcp.
const tcpListen = "0A"

// ListenersOnPort returns the TCP sockets that listen on port, as a map from socket inode to the
// address to dial.
func ListenersOnPort(port int) (map[string]string, error) {
	out := map[string]string{}
	for _, name := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		f, err := os.Open(name)
		if errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, err
		}
		lines := bufio.NewScanner(f)
		for lines.Scan() {
			fields := strings.Fields(lines.Text())
			if len(fields) < 10 || fields[3] != tcpListen {
				continue
			}
			if addr, at, ok := parseSocketAddr(fields[1]); ok && at == port {
				out[fields[9]] = addr
			}
		}
		f.Close()
		if err := lines.Err(); err != nil {
			return nil, fmt.Errorf("read %s: %w", name, err)
		}
	}
	return out, nil
}

// parseSocketAddr parses an address in /proc/net/tcp format: hexadecimal 4-byte words in host byte
// order, a colon, and the port. A wildcard address is converted to the loopback address.
func parseSocketAddr(text string) (addr string, port int, ok bool) {
	host, portText, found := strings.Cut(text, ":")
	number, err := strconv.ParseUint(portText, 16, 16)
	raw, err2 := hex.DecodeString(host)
	if !found || err != nil || err2 != nil || len(raw)%4 != 0 {
		return "", 0, false
	}
	for i := 0; i < len(raw); i += 4 { // every platform that supports NVML is little-endian
		raw[i], raw[i+1], raw[i+2], raw[i+3] = raw[i+3], raw[i+2], raw[i+1], raw[i]
	}
	ip, ok := netip.AddrFromSlice(raw)
	if !ok {
		return "", 0, false
	}
	switch {
	case ip.IsUnspecified() && ip.Is4():
		return "127.0.0.1", int(number), true
	case ip.IsUnspecified():
		return "localhost", int(number), true // most IPv6 wildcard listeners also accept IPv4
	}
	return ip.Unmap().String(), int(number), true
}

// SocketInodes returns the inodes of the sockets that process pid has open.
func SocketInodes(pid int) (inodes []string) {
	dir := filepath.Join("/proc", strconv.Itoa(pid), "fd")
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil
	}
	for _, e := range entries {
		link, err := os.Readlink(filepath.Join(dir, e.Name()))
		if err != nil {
			continue
		}
		if inode, ok := strings.CutPrefix(link, "socket:["); ok {
			inodes = append(inodes, strings.TrimSuffix(inode, "]"))
		}
	}
	return inodes
}

// DuplicateSocket returns a new file descriptor for the socket of process pid that has the given inode. The error
// is os.ErrNotExist if the process does not have the socket. The caller needs the permission to trace the process.
func DuplicateSocket(pid int, inode uint32) (int, error) {
	dir, link := Dir(pid)+"/fd/", fmt.Sprintf("socket:[%d]", inode)
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, err
	}
	for _, e := range entries {
		target, err := os.Readlink(dir + e.Name())
		if errors.Is(err, os.ErrPermission) {
			return 0, err
		}
		if number, err := strconv.Atoi(e.Name()); err == nil && target == link {
			return duplicateFile(pid, number, inode)
		}
	}
	return 0, os.ErrNotExist
}

// duplicateFile duplicates a file descriptor of process pid, if the descriptor still has the given inode.
func duplicateFile(pid, number int, inode uint32) (int, error) {
	process, err := unix.PidfdOpen(pid, 0)
	if err == unix.ESRCH {
		return 0, os.ErrNotExist
	}
	if err != nil {
		return 0, os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(process)
	fd, err := unix.PidfdGetfd(process, number, 0)
	if err == unix.ESRCH || err == unix.EBADF {
		return 0, os.ErrNotExist
	}
	if err != nil {
		return 0, os.NewSyscallError("pidfd_getfd", err)
	}
	var stat unix.Stat_t
	if unix.Fstat(fd, &stat) != nil || stat.Ino != uint64(inode) {
		_ = unix.Close(fd)
		return 0, os.ErrNotExist
	}
	return fd, nil
}
