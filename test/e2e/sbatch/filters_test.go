package sbatch

import (
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/slurm"
	"llmos/test/harness/fixture"
)

// The commands also filter on the client, so these tests check each filter twice: through a command,
// and in the server's response.

// startTwoPartitions starts a cluster with one node in the partition main and one in the partition side.
func startTwoPartitions(t *testing.T) (c *fixture.Cluster, s *shell, api pb.ClusterServiceClient) {
	c, s = startCluster(t, 1, 1)
	c.AgentArgs = func(int) []string { return []string{"--cpu", "2", "--label", "partition=side"} }
	_, err := c.AddAgent(c.Ctx, 1)
	c.Must(err)
	s.waitFor("sinfo -h -p side -o %t", "idle")
	conn, err := c.Client()
	c.Must(err)
	t.Cleanup(func() { _ = conn.Close() })
	return c, s, pb.NewClusterServiceClient(conn)
}

func TestServerFiltersJobs(t *testing.T) {
	c, s, api := startTwoPartitions(t)
	main := c.Agents[0].Name
	s.run("sbatch -J runs -p main -c 2 -A physics --wrap 'sleep 600'")
	s.waitFor("squeue -h -n runs -o %T", "RUNNING")
	s.run("sbatch -J first -p main -c 2 --wrap true")
	s.run("sbatch -J second -p main -c 2 -q urgent --wrap true")
	array := s.run("sbatch --parsable -J limited -p side -a 0-1%1 --wrap 'sleep 600'")
	s.waitFor("squeue -h -n limited -t R -o %K", "0")
	s.run("llmos run --name native --cpu 10m --after runs -- true")
	list := func(f *pb.SlurmJobFilter) []*pb.JobView {
		resp, err := api.ListJobs(c.Ctx, &pb.ListJobsRequest{StoredOnly: true, Slurm: f})
		c.Must(err)
		return slices.DeleteFunc(resp.Jobs, func(v *pb.JobView) bool { return v.Job.Spec.Array != nil })
	}
	all := list(&pb.SlurmJobFilter{})
	owner := all[0].Job.User
	uid := strconv.Itoa(os.Getuid())
	const slurmJobs = "first limited limited runs second"
	for _, tc := range []struct {
		options string // empty if squeue has no such option
		filter  *pb.SlurmJobFilter
		want    string
	}{
		{"-n first,second", &pb.SlurmJobFilter{Names: []string{"first", "second"}}, "first second"},
		{"-n fir", &pb.SlurmJobFilter{Names: []string{"fir"}}, ""},
		{"-p side", &pb.SlurmJobFilter{Partitions: []string{"side"}}, "limited limited"},
		{"-A physics", &pb.SlurmJobFilter{Accounts: []string{"physics"}}, "runs"},
		{"-q urgent", &pb.SlurmJobFilter{Qos: []string{"urgent"}}, "second"},
		{"-t R", &pb.SlurmJobFilter{States: []string{"RUNNING"}}, "limited runs"},
		{"-w " + main, &pb.SlurmJobFilter{Nodes: []string{main}}, "runs"},
		{"-p main -t PD", &pb.SlurmJobFilter{Partitions: []string{"main"}, States: []string{"PENDING"}}, "first second"},
		{"-u stranger", &pb.SlurmJobFilter{Users: []string{"stranger"}}, ""},
		{"--me", &pb.SlurmJobFilter{Owners: []string{owner}}, "first limited limited native runs second"},
		{"", &pb.SlurmJobFilter{Owners: []string{"stranger"}}, ""},
		{"", &pb.SlurmJobFilter{Users: []string{uid}}, slurmJobs},
		{"", &pb.SlurmJobFilter{SubmittedBeforeMs: all[0].Job.SubmittedMs + 1}, "runs"},
	} {
		var names []string
		for _, v := range list(tc.filter) {
			names = append(names, slurm.JobName(v.Job.Spec))
		}
		slices.Sort(names)
		if got := strings.Join(names, " "); got != tc.want {
			t.Errorf("ListJobs(%v) returned %q, want %q", tc.filter, got, tc.want)
		}
		if tc.options != "" {
			s.want("squeue -h -r -o %j "+tc.options+" | sort", tc.want)
		}
	}

	// The reasons depend on jobs that the filters omit.
	s.want("squeue -h -n first -o %r", "Resources")
	s.want("squeue -h -n second -o %r", "Priority")
	s.want("squeue -h -t PD -j "+array+" -o '%i %r'", array+"_[1%1] JobArrayTaskLimit")

	s.want("squeue -h -n runs -o %N", main)
	s.want("squeue -h -j "+array+" -n other", "")
	s.want("squeue -h -j 999 -n other 2>&1 || echo $?", "slurm_load_jobs error: Invalid job id specified 1")
	s.want(`squeue -h -n $'\xff'`, "")
	s.run("scancel -q urgent")
	s.want("sacct -XnP -o jobname -s CA", "second")
	s.want("sacct -XnP -o jobname -S 2001-01-01 -E 2001-01-02", "")
}

func TestServerFiltersNodes(t *testing.T) {
	c, s, api := startTwoPartitions(t)
	main, side := c.Agents[0].Name, c.Agents[1].Name
	check := func(options string, f *pb.SlurmNodeFilter, want string) {
		t.Helper()
		resp, err := api.ListNodes(c.Ctx, &pb.ListNodesRequest{Slurm: f})
		c.Must(err)
		var names []string
		for _, v := range resp.Nodes {
			names = append(names, v.Node.Name)
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("ListNodes(%v) returned %q, want %q", f, got, want)
		}
		if labels := []string{"main", "side"}; !slices.Equal(resp.PartitionLabels, labels) {
			t.Errorf("ListNodes(%v) returned the partition labels %q, want %q", f, resp.PartitionLabels, labels)
		}
		s.want("sinfo -h -N -o %N "+options+" | sort -u", want)
	}
	check("-n "+side+",unknown", &pb.SlurmNodeFilter{Nodes: []string{side, "unknown"}}, side)
	check("-p main", &pb.SlurmNodeFilter{Partitions: []string{"main"}}, main)
	check("-p unknown", &pb.SlurmNodeFilter{Partitions: []string{"unknown"}}, "")
	check("-p default -n "+side, &pb.SlurmNodeFilter{Partitions: []string{"default"}, Nodes: []string{side}}, side)
	s.want("scontrol show node "+side+" | grep Partitions", "Partitions=default,side")
	s.want("scontrol show partition side | grep ' Nodes='", "Nodes="+side)

	c.MustRun("drain", side)
	check("-t idle", &pb.SlurmNodeFilter{States: []string{"idle"}}, main)
	check("-R", &pb.SlurmNodeFilter{Unschedulable: true}, side)

	c.Agents[1].Kill()
	s.waitFor("sinfo -h -p side -o %t", "down*")
	check("-d", &pb.SlurmNodeFilter{Dead: true}, side)
	check("-r", &pb.SlurmNodeFilter{Responding: true}, main)
}
