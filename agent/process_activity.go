package agent

import (
	"os"
	"strconv"
	"strings"
	"time"

	"llmos/agent/exec/procfs"
	pb "llmos/proto/llmos/v1"
)

// This file classifies the activity of a task's processes from /proc: stopped, traced, blocked in
// the kernel, doing I/O, busy or waiting. It inspects only the main thread of each process, which
// runs the training loop in Python. The servers use the result to detect hangs.

const (
	maxSampledProcesses    = 256       // limit on the processes inspected per task
	busyCPUMilli           = 100       // millicores; watchdog threads alone use less
	activeIOBytesPerSecond = 256 << 10 // logs and heartbeats alone produce less
)

// activityTracker holds a task's scheduler statistics from the previous sample. The zero value is
// ready to use.
type activityTracker struct {
	runQueueDelay map[int]time.Duration // total time spent waiting for a CPU, by PID
}

// annotateSample adds the activity of the given processes to s. elapsed is the time that the sample
// covers.
func (t *activityTracker) annotateSample(s *pb.Sample, pids []int, elapsed time.Duration) {
	switch {
	case max(totalBytesPerSecond(s.Disk), totalBytesPerSecond(s.Network)) >= activeIOBytesPerSecond:
		s.Doing = pb.Doing_DOING_MOVING
	case s.CpuMilli >= busyCPUMilli:
		s.Doing = pb.Doing_DOING_BUSY
	default:
		s.Doing = pb.Doing_DOING_WAITING
	}
	delayed, stalled, blocked := map[int]time.Duration{}, time.Duration(0), false
	for _, pid := range pids[:min(len(pids), maxSampledProcesses)] {
		stat, err := procfs.ReadStat(pid)
		if err != nil {
			continue // the process has exited
		}
		if fields := strings.Fields(readProcFile(pid, "schedstat")); len(fields) > 1 {
			nanos, _ := strconv.ParseInt(fields[1], 10, 64)
			delayed[pid] = time.Duration(nanos)
			if before, known := t.runQueueDelay[pid]; known {
				stalled += max(0, delayed[pid]-before)
			}
		}
		d := activityByProcState[stat.State]
		if blocked = blocked || d != pb.Doing_DOING_UNSPECIFIED; d == pb.Doing_DOING_KERNEL && s.Doing == pb.Doing_DOING_MOVING {
			continue // state D is normal during heavy I/O
		}
		if d > s.Doing {
			if s.Doing, s.Where = d, ""; d == pb.Doing_DOING_KERNEL {
				s.Where = strings.TrimPrefix(readProcFile(pid, "wchan"), "0")
			}
		}
	}
	// Count the whole interval as stalled. The estimate is correct on average over many samples.
	if blocked {
		stalled += elapsed
	}
	t.runQueueDelay, s.WorkMilli = delayed, s.CpuMilli+int64(1000*stalled/elapsed)
}

// activityByProcState maps the /proc/PID/stat states in which a process cannot run to activities.
var activityByProcState = map[byte]pb.Doing{'D': pb.Doing_DOING_KERNEL, 'T': pb.Doing_DOING_STOPPED, 't': pb.Doing_DOING_DEBUGGED}

func totalBytesPerSecond(r *pb.Rate) int64 { return r.GetInBytesPerS() + r.GetOutBytesPerS() }

func readProcFile(pid int, file string) string {
	// Empty if the file is not readable.
	b, _ := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/" + file)
	return strings.TrimSpace(string(b))
}
