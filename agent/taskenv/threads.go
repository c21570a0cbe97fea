package taskenv

import (
	"strconv"

	pb "llmos/proto/llmos/v1"
)

// setThreadCountEnv sets OMP_NUM_THREADS. By default, PyTorch and similar libraries start one
// thread per host CPU in every process. A task gets one thread per requested CPU, divided by its
// number of devices. A task that requested no CPUs gets one thread if other tasks of its attempt
// share the node, as with torchrun. The variable is not set for a single task without devices.
// It is not set for Ray either, which sets it to the CPUs of each actor unless it is already set.
func setThreadCountEnv(a *pb.Assignment, localWorld int, set func(name, value string)) {
	if usesRay(a) {
		return
	}
	devices, requestedCPUs := len(a.GetAllocation().GetDevices()), int(a.GetAllocation().GetCpuMilli())/milliPerCPU
	if devices == 0 && a.GetAttempt().GetWorldSize() < 2 || requestedCPUs == 0 && localWorld < 2 {
		return
	}
	set("OMP_NUM_THREADS", strconv.Itoa(max(1, requestedCPUs/max(1, devices))))
}
