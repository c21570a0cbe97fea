//go:build cgo && linux

package nvidia

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/NVIDIA/go-nvml/pkg/nvml"
)

// migProfile is a MIG profile that a GPU supports.
type migProfile struct {
	name         string
	slices       uint32
	maxInstances uint32 // maximum instances of this profile on one GPU
	info         nvml.GpuInstanceProfileInfo
	placement    *nvml.GpuInstancePlacement // where to create the instance; nil lets the driver choose
}

// planMIGPlacements assigns each slice one of the placements that the driver allows. Slices may not
// fit even if their compute sizes add up, because a 3g slice occupies four memory slices.
func planMIGPlacements(gpu nvml.Device, wanted []migProfile) ([]migProfile, error) {
	allowed := make([][]nvml.GpuInstancePlacement, len(wanted))
	for i, p := range wanted {
		places, ret := safeCallValue(func() ([]nvml.GpuInstancePlacement, nvml.Return) {
			return gpu.GetGpuInstancePossiblePlacements(&p.info)
		})
		if ret != nvml.SUCCESS || len(places) == 0 {
			return wanted, nil // placements are unknown; the driver rejects slices that do not fit
		}
		allowed[i] = places
	}
	placed := slices.Clone(wanted)
	if !searchPlacements(placed, allowed, 0) {
		var names []string
		for _, p := range wanted {
			names = append(names, p.name)
		}
		return nil, fmt.Errorf("the MIG profiles %s do not fit on the GPU together; some profiles use a larger share of the GPU's memory than of its compute", strings.Join(names, ", "))
	}
	return placed, nil
}

// searchPlacements assigns placements to rest by backtracking and reports whether all slices fit.
// The taken mask has one bit per occupied position. The search is small: there are at most eight
// slices, and slices with the same profile are placed only in ascending order.
func searchPlacements(rest []migProfile, allowed [][]nvml.GpuInstancePlacement, taken uint64) bool {
	if len(rest) == 0 {
		return true
	}
	for _, at := range allowed[0] {
		if at.Start+at.Size > 64 || at.Size == 0 {
			continue
		}
		parts := (uint64(1)<<at.Size - 1) << at.Start
		if taken&parts != 0 {
			continue
		}
		later := allowed[1:]
		if len(rest) > 1 && rest[1].name == rest[0].name {
			later = slices.Clone(later)
			later[0] = slices.DeleteFunc(slices.Clone(later[0]), func(p nvml.GpuInstancePlacement) bool { return p.Start <= at.Start })
		}
		if searchPlacements(rest[1:], later, taken|parts) {
			rest[0].placement = &at
			return true
		}
	}
	return false
}

// computeProfiles maps a GPU instance's slice count to the compute instance profile that fills the
// GPU instance.
var computeProfiles = map[uint32]int{1: nvml.COMPUTE_INSTANCE_PROFILE_1_SLICE, 2: nvml.COMPUTE_INSTANCE_PROFILE_2_SLICE,
	3: nvml.COMPUTE_INSTANCE_PROFILE_3_SLICE, 4: nvml.COMPUTE_INSTANCE_PROFILE_4_SLICE, 6: nvml.COMPUTE_INSTANCE_PROFILE_6_SLICE,
	7: nvml.COMPUTE_INSTANCE_PROFILE_7_SLICE, 8: nvml.COMPUTE_INSTANCE_PROFILE_8_SLICE}

// partitionGPU replaces a GPU's MIG slices. It rejects an impossible layout before destroying any
// existing slice.
func partitionGPU(lib nvml.Interface, req partitionRequest) error {
	gpu, ret := safeCallValue(func() (nvml.Device, nvml.Return) { return lib.DeviceGetHandleByUUID(req.UUID) })
	if ret != nvml.SUCCESS {
		return fmt.Errorf("cannot find GPU %s: %s", req.UUID, nvml.ErrorString(ret))
	}
	profiles := listMIGProfiles(lib, gpu)
	if len(profiles) == 0 && len(req.Profiles) > 0 {
		return fmt.Errorf("GPU %s does not support MIG", req.UUID)
	}
	wanted, err := selectMIGProfiles(profiles, req.Profiles)
	if err != nil {
		return err
	}
	if inMIGMode(gpu) {
		if wanted, err = planMIGPlacements(gpu, wanted); err != nil {
			return err
		}
	}
	if err := destroyMIGInstances(gpu, profiles); err != nil {
		return err
	}
	if len(wanted) == 0 {
		return setMIGMode(gpu, nvml.DEVICE_MIG_DISABLE)
	}
	wasMIG := inMIGMode(gpu)
	if err := setMIGMode(gpu, nvml.DEVICE_MIG_ENABLE); err != nil {
		return err
	}
	if !wasMIG { // the driver reports placements only once MIG is enabled
		if wanted, err = planMIGPlacements(gpu, wanted); err != nil {
			return errors.Join(err, setMIGMode(gpu, nvml.DEVICE_MIG_DISABLE))
		}
	}
	for i, p := range wanted {
		if err := createMIGInstance(gpu, p); err != nil {
			return fmt.Errorf("MIG slice %d of %d: %w", i+1, len(wanted), err)
		}
	}
	return nil
}

// setMIGMode enables or disables MIG. If the change requires a GPU reset, it returns an error and
// leaves the reset to the operator.
func setMIGMode(gpu nvml.Device, mode int) error {
	now, pending, ret := nvml.DEVICE_MIG_DISABLE, nvml.DEVICE_MIG_DISABLE, nvml.SUCCESS
	safeCall(func() nvml.Return { now, pending, ret = gpu.GetMigMode(); return ret })
	if ret == nvml.ERROR_NOT_SUPPORTED && mode == nvml.DEVICE_MIG_DISABLE {
		return nil
	}
	if now == mode && pending == mode {
		return nil
	}
	var activation nvml.Return
	ret = safeCall(func() (ret nvml.Return) { activation, ret = gpu.SetMigMode(mode); return ret })
	switch {
	case ret != nvml.SUCCESS:
		return fmt.Errorf("cannot set the MIG mode: %s", nvml.ErrorString(ret))
	case activation == nvml.ERROR_RESET_REQUIRED || activation == nvml.ERROR_IN_USE:
		return errors.New("the new MIG mode takes effect only after a GPU reset; reset the GPU with nvidia-smi --gpu-reset, then try again")
	case activation != nvml.SUCCESS:
		return fmt.Errorf("cannot activate the MIG mode: %s", nvml.ErrorString(activation))
	}
	return nil
}

// listMIGProfiles returns the MIG profiles that a GPU supports.
func listMIGProfiles(lib nvml.Interface, gpu nvml.Device) []migProfile {
	var out []migProfile
	for i := range nvml.GPU_INSTANCE_PROFILE_COUNT {
		info, ret := safeCallValue(func() (nvml.GpuInstanceProfileInfo, nvml.Return) { return gpu.GetGpuInstanceProfileInfo(i) })
		if ret != nvml.SUCCESS {
			continue
		}
		out = append(out, migProfile{name: migProfileName(lib, gpu, i, info), slices: info.SliceCount, maxInstances: info.InstanceCount, info: info})
	}
	return out
}

// migProfileName returns NVML's name for a profile. For older drivers it follows NVIDIA's naming
// rule: the slice count, then the memory rounded up to GiB.
func migProfileName(lib nvml.Interface, gpu nvml.Device, index int, info nvml.GpuInstanceProfileInfo) string {
	v2, ret := safeCallValue(func() (nvml.GpuInstanceProfileInfo_v2, nvml.Return) {
		if !hasSymbol(lib, "nvmlDeviceGetGpuInstanceProfileInfoV") {
			return nvml.GpuInstanceProfileInfo_v2{}, nvml.ERROR_FUNCTION_NOT_FOUND
		}
		return gpu.GetGpuInstanceProfileInfoV(index).V2()
	})
	if ret == nvml.SUCCESS {
		if name := cString(v2.Name[:]); name != "" {
			return strings.TrimPrefix(strings.ToLower(name), "mig ")
		}
	}
	name := fmt.Sprintf("%dg.%dgb", info.SliceCount, (info.MemorySizeMB+1023)/1024)
	switch index {
	case nvml.GPU_INSTANCE_PROFILE_1_SLICE_REV1, nvml.GPU_INSTANCE_PROFILE_2_SLICE_REV1:
		name += "+me"
	}
	return name
}

func cString(b []int8) string {
	var out []byte
	for _, c := range b {
		if c == 0 {
			break
		}
		out = append(out, byte(c))
	}
	return string(out)
}

// selectMIGProfiles looks up profiles by name and checks the counts. It returns the largest
// profiles first, which packs them best.
func selectMIGProfiles(profiles []migProfile, names []string) ([]migProfile, error) {
	var out []migProfile
	counts, total := map[string]uint32{}, uint32(0)
	for _, name := range names {
		i := slices.IndexFunc(profiles, func(p migProfile) bool { return p.name == name })
		if i < 0 {
			var known []string
			for _, p := range profiles {
				known = append(known, p.name)
			}
			return nil, fmt.Errorf("the GPU has no MIG profile %.40q; the available profiles are %s", name, strings.Join(known, ", "))
		}
		if counts[name]++; counts[name] > profiles[i].maxInstances {
			return nil, fmt.Errorf("%d MIG slices of profile %s do not fit on the GPU; the limit is %d", counts[name], name, profiles[i].maxInstances)
		}
		total += profiles[i].slices
		out = append(out, profiles[i])
	}
	whole := uint32(0)
	for _, p := range profiles {
		whole = max(whole, p.slices)
	}
	if total > whole {
		return nil, fmt.Errorf("the MIG profiles need %d compute slices, but the GPU has only %d", total, whole)
	}
	slices.SortStableFunc(out, func(a, b migProfile) int { return int(b.slices) - int(a.slices) })
	return out, nil
}

// destroyMIGInstances destroys every MIG slice of a GPU. It stops with an error at the first slice
// that is in use.
func destroyMIGInstances(gpu nvml.Device, profiles []migProfile) error {
	if !inMIGMode(gpu) {
		return nil
	}
	for _, p := range profiles {
		instances, ret := safeCallValue(func() ([]nvml.GpuInstance, nvml.Return) { return gpu.GetGpuInstances(&p.info) })
		if ret != nvml.SUCCESS {
			return fmt.Errorf("cannot list the MIG slices of profile %s: %s", p.name, nvml.ErrorString(ret))
		}
		for _, gi := range instances {
			if err := destroyMIGInstance(gi, p); err != nil {
				return err
			}
		}
	}
	return nil
}

func destroyMIGInstance(gi nvml.GpuInstance, p migProfile) error {
	for i := range nvml.COMPUTE_INSTANCE_PROFILE_COUNT {
		info, ret := safeCallValue(func() (nvml.ComputeInstanceProfileInfo, nvml.Return) {
			return gi.GetComputeInstanceProfileInfo(i, nvml.COMPUTE_INSTANCE_ENGINE_PROFILE_SHARED)
		})
		if ret != nvml.SUCCESS {
			continue
		}
		found, ret := safeCallValue(func() ([]nvml.ComputeInstance, nvml.Return) { return gi.GetComputeInstances(&info) })
		if ret != nvml.SUCCESS {
			return fmt.Errorf("cannot list the compute instances in a MIG slice of profile %s: %s", p.name, nvml.ErrorString(ret))
		}
		for _, ci := range found {
			if ret := safeCall(ci.Destroy); ret != nvml.SUCCESS {
				return fmt.Errorf("cannot destroy a compute instance in a MIG slice of profile %s: %s", p.name, nvml.ErrorString(ret))
			}
		}
	}
	if ret := safeCall(gi.Destroy); ret != nvml.SUCCESS {
		return fmt.Errorf("cannot destroy a MIG slice of profile %s: %s", p.name, nvml.ErrorString(ret))
	}
	return nil
}

// createMIGInstance creates a GPU instance with one compute instance that fills it.
func createMIGInstance(gpu nvml.Device, p migProfile) error {
	gi, ret := safeCallValue(func() (nvml.GpuInstance, nvml.Return) {
		if p.placement != nil {
			return gpu.CreateGpuInstanceWithPlacement(&p.info, p.placement)
		}
		return gpu.CreateGpuInstance(&p.info)
	})
	if ret != nvml.SUCCESS {
		return fmt.Errorf("cannot create a MIG slice of profile %s: %s", p.name, nvml.ErrorString(ret))
	}
	info, ret := safeCallValue(func() (nvml.ComputeInstanceProfileInfo, nvml.Return) {
		return gi.GetComputeInstanceProfileInfo(computeProfiles[p.slices], nvml.COMPUTE_INSTANCE_ENGINE_PROFILE_SHARED)
	})
	if ret == nvml.SUCCESS {
		_, ret = safeCallValue(func() (nvml.ComputeInstance, nvml.Return) { return gi.CreateComputeInstance(&info) })
	}
	if ret != nvml.SUCCESS {
		safeCall(gi.Destroy)
		return fmt.Errorf("cannot create a compute instance in a MIG slice of profile %s: %s", p.name, nvml.ErrorString(ret))
	}
	return nil
}
