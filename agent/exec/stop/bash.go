package stop

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"llmos/agent/exec/procfs"
)

// This file determines whether bash has a trap for a signal.
//
// With an EXIT trap, bash catches most fatal signals, runs the EXIT trap and then dies. The signal
// masks in /proc are the same with and without a trap for such a signal. Only bash's own table of
// traps shows the difference.

// bashFatalSignals are the signals that bash catches in order to run an EXIT trap.
var bashFatalSignals = signalMask(unix.SIGHUP, unix.SIGINT, unix.SIGPIPE, unix.SIGALRM, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2,
	unix.SIGABRT, unix.SIGXFSZ) | bashMarkerSignals

// bashMarkerSignals are the bashFatalSignals that scripts do not trap and parents do not ignore.
var bashMarkerSignals = signalMask(unix.SIGILL, unix.SIGTRAP, unix.SIGBUS, unix.SIGFPE, unix.SIGSEGV, unix.SIGXCPU, unix.SIGVTALRM, unix.SIGSYS)

// Variables of bash, and values of those variables.
const (
	bashTrapTable     = "trap_list"            // array of pointers to trap commands, indexed by signal
	bashIgnoreValue   = 1                      // entry of an ignored signal; 0 is the default action
	bashSubshellFlags = "subshell_environment" // 32-bit flags
	bashTrapsReset    = 0x80                   // SUBSHELL_RESETTRAP: the table lists the parent's traps, which are inactive
)

const (
	maxBashBytes   = 16 << 20 // limit on the part of the executable that is read
	pointerBytes   = 8
	auxvEntryPoint = 9 // AT_ENTRY
)

// catchesOnlyToExit reports whether p is a bash process that catches sig but has no trap for sig.
// If the table of traps is unreadable, a bash process with an EXIT trap is assumed to have no other
// trap, because the opposite mistake would end the task.
func (p *Process) catchesOnlyToExit(sig unix.Signal) bool {
	if !p.catches || bashFatalSignals&signalMask(sig) == 0 {
		return false
	}
	// The mask identifies bash under any name. A program that catches all signals, such as a Go
	// program, also catches SIGPROF.
	hasExitTrap := p.caughtSignals&(bashMarkerSignals|signalMask(unix.SIGPROF)) == bashMarkerSignals
	if !p.ContainerOnly && (hasExitTrap || p.program == "bash") {
		if trapped, ok := readBashTrap(p.PID, sig); ok {
			return !trapped
		}
	}
	return hasExitTrap
}

// readBashTrap reports whether a bash process has a trap for sig. Bash exports its table of traps
// for loadable builtins. ok is false if the executable does not export the table, or if the
// process's memory is not readable.
func readBashTrap(pid int, sig unix.Signal) (trapped, ok bool) {
	dir := procfs.Dir(pid)
	exe, err := os.Open(dir + "/exe")
	if err != nil {
		return false, false
	}
	defer exe.Close()
	image, _ := io.ReadAll(io.LimitReader(exe, maxBashBytes)) // a partial image has no symbols
	memory, err := os.Open(dir + "/mem")
	if err != nil {
		return false, false
	}
	defer memory.Close()
	entry := entryPoint(dir)
	read := func(symbol string, at uint64, value any) bool {
		offset, found := symbolOffset(image, symbol)
		return found && entry != 0 && binary.Read(io.NewSectionReader(memory, int64(entry+offset+at), pointerBytes), binary.NativeEndian, value) == nil
	}
	var command uint64
	var flags uint32
	ok = read(bashTrapTable, pointerBytes*uint64(sig), &command) && read(bashSubshellFlags, 0, &flags)
	return command > bashIgnoreValue && flags&bashTrapsReset == 0, ok
}

// entryPoint returns the address of the entry point of the 64-bit process whose /proc directory is
// dir, or 0 if the address is unknown.
func entryPoint(dir string) uint64 {
	auxv, _ := os.ReadFile(dir + "/auxv")
	for ; len(auxv) >= 2*pointerBytes; auxv = auxv[2*pointerBytes:] {
		if binary.NativeEndian.Uint64(auxv) == auxvEntryPoint {
			return binary.NativeEndian.Uint64(auxv[pointerBytes:])
		}
	}
	return 0
}

// symbolOffset returns the address of a dynamic symbol in a 64-bit ELF image, relative to the entry
// point. The task controls the image, so the function avoids elf.NewFile, which decompresses
// sections without a size limit.
func symbolOffset(image []byte, name string) (offset uint64, found bool) {
	from := func(at uint64) []byte { return image[min(at, uint64(len(image))):] }
	decode := func(at uint64, v any) bool {
		_, err := binary.Decode(from(at), binary.NativeEndian, v)
		return err == nil
	}
	var header elf.Header64
	if !decode(0, &header) || elf.Class(header.Ident[elf.EI_CLASS]) != elf.ELFCLASS64 {
		return 0, false
	}
	sections := make([]elf.Section64, header.Shnum)
	if !decode(header.Shoff, sections) {
		return 0, false
	}
	for _, s := range sections {
		if elf.SectionType(s.Type) != elf.SHT_DYNSYM || int(s.Link) >= len(sections) {
			continue
		}
		var symbol elf.Sym64
		for at := uint64(0); at < s.Size && decode(s.Off+at, &symbol); at += elf.Sym64Size {
			if bytes.HasPrefix(from(sections[s.Link].Off+uint64(symbol.Name)), []byte(name+"\x00")) {
				return symbol.Value - header.Entry, symbol.Value != 0
			}
		}
		break // an executable has one dynamic symbol table
	}
	return 0, false
}
