package sandbox

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// scopedLandlockABI is the first Landlock ABI version that restricts signals and abstract Unix
// sockets (Linux 6.12).
const scopedLandlockABI = 6

// LandlockScopesSupported reports whether a domain from EnterDomain restricts signals and abstract
// Unix sockets. Such a domain also permits mounting, which a domain on an older kernel forbids.
func LandlockScopesSupported() bool { return LandlockABI() >= scopedLandlockABI }

// EnterDomain moves the calling thread and its future children into a new Landlock domain. A process
// in the domain cannot trace a process outside the domain, or access its memory, environment or
// file descriptors. See also LandlockScopesSupported.
//
// The thread must have no_new_privs set, and LandlockSupported must be true.
func EnterDomain() error { return enterDomain(LandlockScopesSupported()) }

func enterDomain(scoped bool) error {
	attr := unix.LandlockRulesetAttr{Scoped: unix.LANDLOCK_SCOPE_SIGNAL | unix.LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET}
	if !scoped {
		// A domain must restrict something. This domain restricts a right and grants it everywhere.
		attr = unix.LandlockRulesetAttr{Handled_access_fs: unix.LANDLOCK_ACCESS_FS_REFER}
	}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return errno
	}
	defer unix.Close(int(ruleset))
	if !scoped {
		if err := allowPath(int(ruleset), "/", attr.Handled_access_fs); err != nil {
			return err
		}
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
