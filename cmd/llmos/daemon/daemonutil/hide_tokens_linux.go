package daemonutil

import (
	"bytes"
	"errors"
	"os"
	"slices"
	"strconv"
	"strings"
	"unsafe"
)

// HideTokens erases tokens from /proc/PID/cmdline and /proc/PID/environ. The kernel reads both files
// from the memory that held the arguments and the environment at startup. The values in os.Args and
// os.Environ do not change. Call HideTokens once, before other code keeps a reference to an argument.
func HideTokens() error {
	for i := 1; i < len(os.Args); i++ {
		original := unsafe.Slice(unsafe.StringData(os.Args[i]), len(os.Args[i]))
		os.Args[i] = strings.Clone(os.Args[i])
		maskTokens(original, os.Args[i-1])
	}
	if !slices.ContainsFunc(os.Environ(), func(entry string) bool { return maskTokens([]byte(entry), "") }) {
		return nil
	}
	return maskInitialEnv()
}

// envStartField is the index of env_start among the fields of /proc/PID/stat that follow the
// command name.
const envStartField = 47

// maskInitialEnv masks the tokens in the initial environment. The Go runtime keeps only a copy of
// that memory, so the address comes from the kernel.
func maskInitialEnv() error {
	stat, err := os.ReadFile("/proc/self/stat")
	if err != nil {
		return err
	}
	fields := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:])
	if len(fields) <= envStartField {
		return errors.New("/proc/self/stat has no env_start field")
	}
	start, err := strconv.ParseInt(string(fields[envStartField]), 10, 64)
	if err != nil {
		return err
	}
	env, err := os.ReadFile("/proc/self/environ")
	if err != nil {
		return err
	}
	for entry := range bytes.SplitSeq(env, []byte{0}) {
		maskTokens(entry, "")
	}
	memory, err := os.OpenFile("/proc/self/mem", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer memory.Close()
	_, err = memory.WriteAt(env, start)
	return err
}
