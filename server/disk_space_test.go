package server

import (
	"testing"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
)

func TestServerRejectsNewJobsWhenDiskSpaceIsLow(t *testing.T) {
	submit := &pb.Command{Op: &pb.Command_SubmitJob{SubmitJob: &pb.SubmitJob{}}}
	stop := &pb.Command{Op: &pb.Command_StopJob{StopJob: &pb.StopJob{}}}
	const sentence = "the leader, server s-1, has only 100 MiB of free disk space in /data; new jobs are rejected below 128 MiB"
	for name, c := range map[string]struct {
		command    *pb.Command
		free, size int64
		want       string
	}{
		"a submit with room":                {submit, minFreeDiskBytes, 1 << 40, ""},
		"a submit without":                  {submit, 100 << 20, 1 << 40, sentence},
		"a stop goes through":               {stop, 0, 1 << 40, ""},
		"what cannot be seen does not stop": {submit, 0, 0, ""},
	} {
		err := checkDiskSpaceForSubmit([]*pb.Command{stop, c.command}, "s-1", "/data", c.free, c.size)
		if (err == nil) != (c.want == "") || err != nil && fault.From(err).Fault.Message != c.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}
