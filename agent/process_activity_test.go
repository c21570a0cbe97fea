package agent

import (
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	pb "llmos/proto/llmos/v1"
)

func TestTaskActivityIsClassifiedFromCPUAndIO(t *testing.T) {
	for want, s := range map[pb.Doing]*pb.Sample{
		pb.Doing_DOING_WAITING: {CpuMilli: 20, Network: &pb.Rate{InBytesPerS: 2000}},
		pb.Doing_DOING_BUSY:    {CpuMilli: 1000},
		pb.Doing_DOING_MOVING:  {CpuMilli: 1000, Disk: &pb.Rate{OutBytesPerS: 1 << 20}},
	} {
		if new(activityTracker).annotateSample(s, nil, time.Second); s.Doing != want || s.WorkMilli != s.CpuMilli {
			t.Errorf("annotateSample() produced %v, want the activity %s and WorkMilli equal to CpuMilli", s, want)
		}
	}
}

func TestSuspendedProcessIsReportedAsStopped(t *testing.T) {
	cmd := exec.Command("sh", "-c", "kill -STOP $$")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _, _ = cmd.Process.Kill(), cmd.Wait() }()
	for err := error(unix.EINTR); err == unix.EINTR; {
		_, err = unix.Wait4(cmd.Process.Pid, nil, unix.WUNTRACED, nil)
	}
	s := &pb.Sample{CpuMilli: 200, Disk: &pb.Rate{OutBytesPerS: 1 << 20}}
	if new(activityTracker).annotateSample(s, []int{cmd.Process.Pid}, time.Second); s.Doing != pb.Doing_DOING_STOPPED || s.WorkMilli != 1200 {
		t.Errorf("annotateSample() for a suspended process produced %v, want DOING_STOPPED and WorkMilli 1200", s)
	}
}
