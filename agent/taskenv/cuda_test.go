package taskenv

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// This file simulates the GPU drivers inside a task. It models which GPUs CUDA and ROCm would find,
// according to their documentation, and which GPU each framework would choose. The tasks of
// TestTasksSeeOnlyGrantedGPUs run this code instead of a training program.

// hostGPU is a GPU or a MIG slice.
type hostGPU struct {
	ID, File, Bus string
	Slice         bool
}

// hostDescription describes the host's GPUs to the task's program. A real driver would get this
// information from the hardware.
type hostDescription struct {
	Vendor string
	GPUs   []hostGPU // The order of the GPUs deliberately differs from every driver's order.
	Inside []string  // device files in the container; nil for a process task, which sees all
}

// gpuObservation is the result that the task's program reports to the test.
type gpuObservation struct {
	Opens   []string // device files that the program can open
	Finds   []string // device IDs, in the order of the program's device indexes
	Chooses map[string]string
	Env     []string
}

// canOpen reports whether the task may open a device file. The test's device files have no driver,
// but the kernel checks access before it looks for the driver.
func (m hostDescription) canOpen(file string) bool {
	if m.Inside != nil && !slices.Contains(m.Inside, file) {
		return false
	}
	fd, err := unix.Open(file, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		unix.Close(fd)
	}
	return err == nil || err == unix.ENXIO || err == unix.ENODEV
}

// gpuProbeMain is the main function of the task's program. Its argument is a machine in JSON.
func gpuProbeMain(argument string) (exitCode int) {
	var m hostDescription
	if err := json.Unmarshal([]byte(argument), &m); err != nil {
		fmt.Println(err)
		return 1
	}
	s := gpuObservation{Env: os.Environ(), Chooses: map[string]string{}}
	var open []hostGPU
	for _, g := range m.GPUs {
		if m.canOpen(g.File) {
			open = append(open, g)
			s.Opens = append(s.Opens, g.File)
		}
	}
	slices.Sort(s.Opens)
	s.Opens = slices.Compact(s.Opens)
	found := gpusVisibleToCUDA(open)
	if m.Vendor == vendorAMD {
		found = gpusVisibleToROCm(open)
	}
	for _, g := range found {
		s.Finds = append(s.Finds, g.ID)
	}
	s.recordFrameworkChoices(m, open)
	said, err := json.Marshal(s)
	if err == nil {
		err = os.WriteFile(filepath.Join(os.Getenv("HOME"), "seen"), said, 0o600)
	}
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// gpusVisibleToCUDA returns the GPUs that a CUDA program would find, following "CUDA Environment
// Variables" in the CUDA Programming Guide. An entry of CUDA_VISIBLE_DEVICES is an index in
// CUDA_DEVICE_ORDER or a unique UUID prefix. An invalid entry hides all later entries. MIG slices
// have UUIDs but no indexes.
func gpusVisibleToCUDA(open []hostGPU) (found []hostGPU) {
	counted := slices.DeleteFunc(slices.Clone(open), func(g hostGPU) bool { return g.Slice })
	slices.SortFunc(counted, func(a, b hostGPU) int { return strings.Compare(a.Bus, b.Bus) })
	if os.Getenv("CUDA_DEVICE_ORDER") != "PCI_BUS_ID" {
		slices.Reverse(counted) // The default order, fastest first, can be any order.
	}
	list, set := os.LookupEnv("CUDA_VISIBLE_DEVICES")
	if !set {
		return counted
	}
	for entry := range strings.SplitSeq(list, ",") {
		var fits []hostGPU
		if n, err := strconv.Atoi(entry); err == nil && n >= 0 && n < len(counted) {
			fits = counted[n : n+1]
		} else if err != nil && (strings.HasPrefix(entry, "GPU-") || strings.HasPrefix(entry, "MIG-")) {
			for _, g := range open {
				if strings.HasPrefix(g.ID, entry) {
					fits = append(fits, g)
				}
			}
		}
		if len(fits) != 1 {
			return found
		}
		found = append(found, fits[0])
	}
	return found
}

// gpusVisibleToROCm returns the GPUs that a ROCm program would find, following ROCm's "GPU
// isolation techniques". ROCR_VISIBLE_DEVICES selects GPUs by index or UUID. HIP_VISIBLE_DEVICES,
// or else CUDA_VISIBLE_DEVICES, then selects among those by index.
func gpusVisibleToROCm(open []hostGPU) []hostGPU {
	choose := func(among []hostGPU, names ...string) (found []hostGPU) {
		for _, name := range names {
			list, set := os.LookupEnv(name)
			if !set {
				continue
			}
			for entry := range strings.SplitSeq(list, ",") {
				i := slices.IndexFunc(among, func(g hostGPU) bool { return entry != "" && g.ID == entry })
				if n, err := strconv.Atoi(entry); err == nil {
					i = n
				}
				if i < 0 || i >= len(among) {
					return found
				}
				found = append(found, among[i])
			}
			return found
		}
		return among
	}
	return choose(choose(open, "ROCR_VISIBLE_DEVICES"), "HIP_VISIBLE_DEVICES", "CUDA_VISIBLE_DEVICES")
}

// recordFrameworkChoices records which device each framework would choose. The rules are
// reimplemented from the frameworks' source code as of 2026.
func (s *gpuObservation) recordFrameworkChoices(m hostDescription, open []hostGPU) {
	device := func(n int, err error) string {
		if err != nil || n < 0 || n >= len(s.Finds) {
			return "none"
		}
		return s.Finds[n]
	}
	// DistributedDataParallel scripts use LOCAL_RANK. If the task starts its own processes,
	// torchrun sets that variable.
	local, set := os.LookupEnv("LOCAL_RANK")
	if !set {
		local = strconv.Itoa(len(s.Finds) - 1)
	}
	s.Chooses["PyTorch"] = device(strconv.Atoi(local))
	// Accelerate's PartialState takes the local rank modulo the number of devices.
	if n, err := strconv.Atoi(local); err == nil && len(s.Finds) > 0 {
		s.Chooses["Accelerate"] = device(n%len(s.Finds), nil)
	}
	// SGLang's engine counts its tensor-parallel ranks up from --base-gpu-id, which is 0.
	s.Chooses["SGLang"] = device(len(s.Finds)-1, nil)
	// vLLM looks up its last rank in CUDA_VISIBLE_DEVICES, requires an index there, and queries
	// NVML for the GPU with that index.
	list := os.Getenv("CUDA_VISIBLE_DEVICES")
	if m.Vendor == vendorAMD || list == "" {
		s.Chooses["vLLM"] = device(len(s.Finds)-1, nil)
		return
	}
	entries := strings.Split(list, ",")
	n, err := strconv.Atoi(entries[len(entries)-1])
	slices.SortFunc(open, func(a, b hostGPU) int { return strings.Compare(a.Bus, b.Bus) })
	if s.Chooses["vLLM"] = "none"; err == nil && n < len(open) {
		s.Chooses["vLLM"] = open[n].ID
	}
}
