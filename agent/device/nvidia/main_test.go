package nvidia

import (
	"fmt"
	"io"
	"os"
	"testing"
	"time"
)

// childModeVar is the environment variable that makes the test binary act as an NVML child process.
// Its value selects the child's behavior.
const childModeVar = "LLMOS_DEVICE_TEST_CHILD"

// flagFileEnvVar is the environment variable that names a flag file. Some child modes behave
// differently while that file exists.
const flagFileEnvVar = "LLMOS_DEVICE_TEST_FLAG"

func TestMain(m *testing.M) {
	if mode := os.Getenv(childModeVar); mode != "" {
		os.Exit(runFakeNVMLChild(mode))
	}
	os.Exit(m.Run())
}

func flagFileExists() bool {
	_, err := os.Stat(os.Getenv(flagFileEnvVar))
	return err == nil
}

func runFakeNVMLChild(mode string) (exitCode int) {
	one := childResponse{Driver: "550.1", Devices: []childDevice{{UUID: "GPU-1", Name: "NVIDIA H100 80GB HBM3", MemoryBytes: 80 << 30, NUMANode: -1, Minor: -1}}}
	switch mode {
	case "sim":
		return runSimulatedNVMLChild()
	case "nvml": // The child uses the NVML library that the dynamic loader finds.
		return NVMLMain(os.Stdin, os.Stdout)
	case "profile": // Like "nvml", but the child reads /proc and /sys under the flag directory.
		return serveNVMLForProfile(os.Getenv(flagFileEnvVar))
	case "used":
		return serveChild(os.Stdin, os.Stdout, func(q childRequest) childResponse {
			switch {
			case !q.Usage:
				return one
			case flagFileExists():
				return childResponse{Error: "the driver is busy"}
			}
			return childResponse{Processes: []childProcessUsage{{UUID: "GPU-1", PID: 42, Bytes: 5 << 30}}, Metrics: []childMetrics{{UUID: "GPU-1", Percent: 70}}}
		})
	case "used-nonsense":
		return serveChild(os.Stdin, os.Stdout, func(q childRequest) childResponse {
			if !q.Usage {
				return one
			}
			return childResponse{Processes: []childProcessUsage{{UUID: "GPU-1", PID: 42}, {UUID: "GPU-1", PID: 42}}}
		})
	case "used-hang":
		return serveChild(os.Stdin, os.Stdout, func(q childRequest) childResponse {
			if q.Usage {
				time.Sleep(time.Hour)
			}
			return one
		})
	case "good":
		return serveChild(os.Stdin, os.Stdout, func(childRequest) childResponse { return one })
	case "late": // The child reports no driver until the flag file exists.
		return serveChild(os.Stdin, os.Stdout, func(childRequest) childResponse {
			if flagFileExists() {
				return one
			}
			return childResponse{NoDriver: true}
		})
	case "crash": // The child exits with a missing-symbol error while the flag file exists.
		return serveChild(os.Stdin, os.Stdout, func(childRequest) childResponse {
			if flagFileExists() {
				fmt.Fprintln(os.Stderr, "llmos: symbol lookup error: undefined symbol: nvmlDeviceGetCount_v2")
				os.Exit(127)
			}
			return one
		})
	case "hang": // The child hangs while the flag file exists.
		return serveChild(os.Stdin, os.Stdout, func(childRequest) childResponse {
			if flagFileExists() {
				time.Sleep(time.Hour)
			}
			return one
		})
	case "error":
		return serveChild(os.Stdin, os.Stdout, func(childRequest) childResponse {
			if flagFileExists() {
				return childResponse{Error: "cannot count the GPUs: Unknown Error"}
			}
			return one
		})
	case "garbage":
		fmt.Print("Failed to initialise, please see the manual. ")
		io.Copy(io.Discard, os.Stdin)
		return 0
	case "twice": // The child lists the same device twice.
		return serveChild(os.Stdin, os.Stdout, func(childRequest) childResponse {
			return childResponse{Devices: append(one.Devices, one.Devices...)}
		})
	}
	fmt.Fprintf(os.Stderr, "no child %q\n", mode)
	return 99
}

// setResponseTimeouts sets the timeout for every response from the NVML child to d.
func (n *nvmlProber) setResponseTimeouts(d time.Duration) {
	n.responseTimeout, n.firstResponseTimeout = d, d
}
