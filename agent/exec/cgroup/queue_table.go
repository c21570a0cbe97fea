package cgroup

import (
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file manages the queue table, a BPF map from cgroup IDs to queue tags. All shims on a host
// find the table by name. The kernel deletes the table when no queue filter refers to it.
// A rank of a replica has one more entry, whose key is its cgroup ID XOR PortRules.Attempt.

const maxQueueTableEntries = 1 << 16

var queueTableName = [unix.BPF_OBJ_NAME_LEN]byte([]byte("llmos_queues\x00\x00\x00\x00"))

// QueueTag identifies an isolated queue. The zero value stands for all queues that are not isolated.
type QueueTag uint64

// queueTable is the file descriptor of a queue table.
type queueTable int

func (t queueTable) close() { unix.Close(int(t)) }

func createQueueTable(name [unix.BPF_OBJ_NAME_LEN]byte) (queueTable, error) {
	fd, err := bpfSyscall(unix.BPF_MAP_CREATE, &struct {
		kind, key, value, entries, flags, _, _ uint32
		name                                   [unix.BPF_OBJ_NAME_LEN]byte
	}{kind: unix.BPF_MAP_TYPE_HASH, key: 8, value: 8, entries: maxQueueTableEntries, flags: unix.BPF_F_NO_PREALLOC, name: name})
	return queueTable(fd), err
}

// findQueueTable opens the host's oldest queue table. It returns ENOENT if there is none.
func findQueueTable() (queueTable, error) {
	info := new(struct {
		_    [6]uint32
		name [unix.BPF_OBJ_NAME_LEN]byte
	})
	var pinner runtime.Pinner
	defer pinner.Unpin()
	pinner.Pin(info)
	for ids := (struct{ current, next uint32 }{}); ; {
		if _, err := bpfSyscall(unix.BPF_MAP_GET_NEXT_ID, &ids); err != nil {
			return -1, err
		}
		ids.current, ids.next = ids.next, 0
		fd, err := bpfSyscall(unix.BPF_MAP_GET_FD_BY_ID, &ids)
		if err != nil {
			continue // the map has been deleted
		}
		_, err = bpfSyscall(unix.BPF_OBJ_GET_INFO_BY_FD, &struct {
			fd, size uint32
			info     uint64
		}{uint32(fd), uint32(unsafe.Sizeof(*info)), uint64(uintptr(unsafe.Pointer(info)))})
		if err == nil && info.name == queueTableName {
			return queueTable(fd), nil
		}
		unix.Close(fd)
	}
}

// openQueueTable opens the host's queue table, and creates it if necessary. Shims that create a
// table at the same time all choose the oldest.
func openQueueTable() (queueTable, error) {
	if t, err := findQueueTable(); err != unix.ENOENT {
		return t, err
	}
	created, err := createQueueTable(queueTableName)
	if err != nil {
		return -1, err
	}
	defer created.close()
	return findQueueTable()
}

// update sets the tag of a cgroup, or deletes the entry of the cgroup if tag is nil.
func (t queueTable) update(id uint64, tag *QueueTag) error {
	var pinner runtime.Pinner
	defer pinner.Unpin()
	pinner.Pin(&id)
	command := uintptr(unix.BPF_MAP_DELETE_ELEM)
	if tag != nil {
		pinner.Pin(tag)
		command = unix.BPF_MAP_UPDATE_ELEM
	}
	_, err := bpfSyscall(command, &bpfMapElemAttr{table: uint32(t), key: uint64(uintptr(unsafe.Pointer(&id))), value: uint64(uintptr(unsafe.Pointer(tag)))})
	return err
}

// groupID returns the ID of the v2 cgroup in dir.
func groupID(dir string) (uint64, error) {
	var st unix.Stat_t
	err := unix.Stat(dir, &st)
	return st.Ino, err
}

// setTag records the queue of the v2 cgroup in dir and of its descendants.
func (t queueTable) setTag(dir string, tag QueueTag) error {
	id, err := groupID(dir)
	if err != nil {
		return err
	}
	return t.update(id, &tag)
}

// removeFromQueueTable returns a function that deletes the table entry of the v2 cgroup in dir. The
// function also works after the cgroup is gone.
func removeFromQueueTable(dir string) func() {
	id, _ := groupID(dir)
	return func() {
		if t, err := findQueueTable(); err == nil {
			defer t.close()
			_ = t.update(id, nil) // IDs are not reused, so a stale entry only takes up space
		}
	}
}

// MarkAsTask makes the queue filters on this host treat the v2 cgroup with the given name as a task
// of a queue that is not isolated. Containers need the mark, because their cgroups are outside the
// cgroup of all tasks. The caller should call unmark when the container has ended.
func (h Hierarchies) MarkAsTask(name string) (unmark func(), err error) {
	dir := filepath.Join(h.Unified, name)
	unmark = removeFromQueueTable(dir)
	t, err := findQueueTable()
	if err != nil {
		return unmark, nil // the host has no queue filter
	}
	defer t.close()
	if err := t.setTag(dir, 0); err != nil && !errors.Is(err, unix.ENOENT) {
		return unmark, fmt.Errorf("cannot add cgroup %s to the BPF map for queue isolation: %w", name, err)
	}
	return unmark, nil
}
