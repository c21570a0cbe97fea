//go:build !linux

package daemonutil

func unmapProgramPages() {}
