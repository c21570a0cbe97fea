package hosthub

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sharedSegment is a memory mapping that a rank shares with the hub.
type sharedSegment struct{ bytes []byte }

// mapSegment maps size bytes of fd and closes fd.
func mapSegment(fd int, size uint64) (*sharedSegment, error) {
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, fmt.Errorf("cannot stat the shared memory segment: %w", err)
	}
	if size == 0 || size > uint64(st.Size) {
		return nil, fmt.Errorf("the shared memory segment is %d bytes long, but the request specifies %d", st.Size, size)
	}
	b, err := unix.Mmap(fd, 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map %d bytes of shared memory: %w", size, err)
	}
	return &sharedSegment{b}, nil
}

func (s *sharedSegment) close() { unix.Munmap(s.bytes) }

// floatsAt returns the n float32 values at the given byte offset, after checking alignment and
// bounds.
func (s *sharedSegment) floatsAt(offset, n uint64) ([]float32, error) {
	size := uint64(len(s.bytes))
	if offset%4 != 0 || offset > size || n > (size-offset)/4 {
		return nil, fmt.Errorf("%d elements at offset %d are misaligned or do not fit in the shared memory segment of %d bytes", n, offset, size)
	}
	if n == 0 {
		return nil, nil
	}
	return unsafe.Slice((*float32)(unsafe.Pointer(&s.bytes[offset])), n), nil
}
