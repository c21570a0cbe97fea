package cgroup

// assembler builds a BPF program whose jumps refer to labels. The zero value is ready to use.
type assembler struct {
	program []bpfInstruction
	pending map[string][]int // positions of the jumps to each label that is not defined yet
}

func (a *assembler) emit(code, registers uint8, offset int16, value int32) {
	a.program = append(a.program, bpfInstruction{code, registers, offset, value})
}

// stackAddress loads the address of a stack position into a register.
func (a *assembler) stackAddress(register uint8, offset int32) {
	a.emit(opMovReg, 0xa0|register, 0, 0)
	a.emit(opAddImm, register, 0, offset)
}

// jump emits a jump to a label that comes later in the program.
func (a *assembler) jump(code, registers uint8, value int32, label string) {
	if a.pending == nil {
		a.pending = map[string][]int{}
	}
	a.pending[label] = append(a.pending[label], len(a.program))
	a.emit(code, registers, 0, value)
}

// label makes the next instruction the target of the earlier jumps to name.
func (a *assembler) label(name string) {
	for _, at := range a.pending[name] {
		a.program[at].Offset = int16(len(a.program) - at - 1)
	}
	delete(a.pending, name)
}

// link returns the program. It panics if a jump has no target.
func (a *assembler) link() []bpfInstruction {
	for name := range a.pending {
		panic("BPF program has no label " + name)
	}
	return a.program
}
