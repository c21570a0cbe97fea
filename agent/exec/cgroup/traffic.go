package cgroup

import (
	"fmt"
	"os"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	helperGetLocalStorage = 81 // bpf_get_local_storage, which returns the map value for the current cgroup
	storageKeyBytes       = 16 // cgroup inode, attach type and padding
	skbLengthOffset       = 0  // offset of len in struct __sk_buff
)

// trafficDirections are the BPF attach types, in the order of the results of ReadBytes.
var trafficDirections = [2]uint32{unix.BPF_CGROUP_INET_INGRESS, unix.BPF_CGROUP_INET_EGRESS}

// TrafficCounter counts the IP traffic of cgroups, including headers. It attaches two BPF programs
// to each cgroup passed to ReadBytes. A socket counts toward the cgroup in which the socket was
// created. A TrafficCounter is not safe for concurrent use.
type TrafficCounter struct {
	maps, programs [2]int
	groups         map[string]*countedGroup
}

// countedGroup is a cgroup to which the counting programs are attached.
type countedGroup struct {
	inode uint64
	links [2]int
}

type (
	bpfMapCreateAttr  struct{ kind, key, value, _, _ uint32 }   // max_entries, map_flags
	bpfLinkCreateAttr struct{ program, target, kind, _ uint32 } // flags
	bpfMapElemAttr    struct {
		table      uint32
		_          uint32
		key, value uint64
		_          uint64 // flags
	}
	cgroupStorageKey struct {
		inode   uint64
		kind, _ uint32
	}
)

// NewTrafficCounter loads the counting programs. It requires root and Linux 5.7 or newer.
func NewTrafficCounter() (*TrafficCounter, error) {
	t := &TrafficCounter{maps: [2]int{-1, -1}, programs: [2]int{-1, -1}, groups: map[string]*countedGroup{}}
	for i, direction := range trafficDirections {
		var err error
		if t.maps[i], err = bpfSyscall(unix.BPF_MAP_CREATE, &bpfMapCreateAttr{kind: unix.BPF_MAP_TYPE_CGROUP_STORAGE, key: storageKeyBytes, value: 8}); err == nil {
			t.programs[i], err = loadBPFProgram(unix.BPF_PROG_TYPE_CGROUP_SKB, direction, buildByteCounter(t.maps[i]))
		}
		if err != nil {
			t.Close()
			return nil, fmt.Errorf("cannot load the BPF program that counts network traffic: %w", err)
		}
	}
	return t, nil
}

// buildByteCounter generates a program that adds each packet's length to the cgroup's counter and
// accepts the packet.
func buildByteCounter(table int) []bpfInstruction {
	return []bpfInstruction{
		{opMovReg, 0x16, 0, 0},
		{opLoadMap, unix.BPF_PSEUDO_MAP_FD<<4 | 0x01, 0, int32(table)}, {},
		{opMovImm, 0x02, 0, 0},
		{opCall, 0, 0, helperGetLocalStorage},
		{opLoad32, 0x61, skbLengthOffset, 0},
		{opAtomicAdd, 0x10, 0, 0},
		{opMovImm, 0x00, 0, 1},
		{opExit, 0, 0, 0},
	}
}

// ReadBytes returns the bytes received and sent by the v2 cgroup in dir since the first call for
// that cgroup.
func (t *TrafficCounter) ReadBytes(dir string) (received, sent int64, err error) {
	w := t.groups[dir]
	if w == nil {
		if w, err = t.attach(dir); err != nil {
			return 0, 0, fmt.Errorf("cannot attach the network traffic counter to cgroup %s: %w", dir, err)
		}
		t.groups[dir] = w
	}
	var sums [2]int64
	for i, direction := range trafficDirections {
		key := cgroupStorageKey{inode: w.inode, kind: direction}
		_, err := bpfSyscall(unix.BPF_MAP_LOOKUP_ELEM, &bpfMapElemAttr{table: uint32(t.maps[i]),
			key: uint64(uintptr(unsafe.Pointer(&key))), value: uint64(uintptr(unsafe.Pointer(&sums[i])))})
		runtime.KeepAlive(&key)
		if err != nil {
			return 0, 0, fmt.Errorf("cannot read the network traffic counter of cgroup %s: %w", dir, err)
		}
	}
	return sums[0], sums[1], nil
}

// attach attaches the counting programs to the cgroup in dir.
func (t *TrafficCounter) attach(dir string) (*countedGroup, error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return nil, err
	}
	w := &countedGroup{inode: st.Ino, links: [2]int{-1, -1}}
	for i, direction := range trafficDirections {
		w.links[i], err = bpfSyscall(unix.BPF_LINK_CREATE, &bpfLinkCreateAttr{program: uint32(t.programs[i]), target: uint32(f.Fd()), kind: direction})
		if err != nil {
			closeFDs(w.links)
			return nil, err
		}
	}
	return w, nil
}

// Detach stops counting for the cgroup in dir.
func (t *TrafficCounter) Detach(dir string) {
	if w := t.groups[dir]; w != nil {
		closeFDs(w.links)
		delete(t.groups, dir)
	}
}

// Close stops all counting and unloads the programs.
func (t *TrafficCounter) Close() {
	for dir := range t.groups {
		t.Detach(dir)
	}
	closeFDs(t.programs)
	closeFDs(t.maps)
}

func closeFDs(fds [2]int) {
	for _, fd := range fds {
		if fd >= 0 {
			_ = unix.Close(fd)
		}
	}
}
