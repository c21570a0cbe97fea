package agent

import (
	"fmt"

	"llmos/agent/exec/tasklog"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

const (
	samplesPerUsageLine = 2       // one of this many samples is written to the usage log
	maxUsageLogBytes    = 8 << 20 // enough for about two weeks of samples
)

// usageLog records a task's resource usage next to its output log, for use in charts.
type usageLog struct {
	log    *tasklog.Appender // nil until the first line is written
	failed bool
}

func (l *usageLog) close() {
	if l.log != nil {
		l.log.Close()
	}
}

// appendUsageLog writes a sample to the task's usage log. If the log cannot be opened, the task
// gets no usage log.
func (s *usageSampler) appendUsageLog(target sampleTarget, sample *pb.Sample) {
	n := &s.states[target.id].usageLog
	if s.onUsageLogCreated == nil || n.failed || n.log != nil && s.round%samplesPerUsageLine != 0 {
		return
	}
	if n.log == nil {
		log, err := tasklog.OpenAppender(tasklog.UsageDir(target.recordDir), maxUsageLogBytes)
		if err != nil {
			n.failed = true
			return
		}
		n.log = log
		defer s.onUsageLogCreated(target.id)
	}
	line := fmt.Appendf(nil, "%s cpu=%g memory=%d", taskconventions.ProgressPrefix, float64(sample.CpuMilli)/1000, sample.MemoryBytes)
	if sample.GpuPercent != percentUnknown {
		line = fmt.Appendf(line, " gpu=%d gpu_memory=%d", sample.GpuPercent, sample.GpuMemoryBytes)
	}
	n.log.Append(sample.TimeMs, append(line, '\n'))
}
