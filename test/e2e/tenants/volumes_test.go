package tenants

import (
	"os"
	"path/filepath"
	"testing"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/taskconventions"
)

// writeVolume writes text to a file in a new volume, and returns the volume once it is stored.
func (c *tenantCluster) writeVolume(u *loggedInUser, queue, name, text string, flags ...string) *pb.VolumeView {
	c.T.Helper()
	c.mustRunCLI(u, append([]string{"volume", "create", name, "--queue", queue}, flags...)...)
	spec := c.shellJobSpec("fill-"+name, queue, "echo "+text+" >$"+taskconventions.VolumeEnvName(name)+"/file")
	spec.Roles[0].Volumes = []*pb.VolumeMount{{Name: name}}
	c.waitForJobAs(u, c.submitJob(u, spec), isFinished)
	copied := filepath.Join(c.T.TempDir(), "copy")
	c.mustRunCLI(u, "volume", "pull", name, "--queue", queue, copied)
	if got, err := os.ReadFile(filepath.Join(copied, "file")); string(got) != text+"\n" {
		c.T.Fatalf("volume %s has %q (error %v), want %q", name, got, err, text)
	}
	list, err := u.api.ListVolumes(c.Ctx, &pb.ListVolumesRequest{Name: name, Queue: queue})
	c.Must(err)
	return list.Volumes[0]
}

// addBlueVolume creates a volume with blue's marker, and adds the volume's names and directory to blue.
func (c *tenantCluster) addBlueVolume(blue *blueTeam) {
	view := c.writeVolume(c.users["bea"], "blue", "database", blueMarker)
	id := view.Volume.Definition.Id
	blue.identifiers = append(blue.identifiers, "database", id, taskconventions.VolumeArtifact(id))
	blue.digests = append(blue.digests, view.Versions[0].ManifestSha256)
	for _, agent := range c.Agents {
		if agent.Name == view.NodeName {
			blue.dirs["volume"] = filepath.Join(agent.DataDir, "volumes", id, "files", taskconventions.VolumeDataDir)
		}
	}
}

func TestMembersShareOnlyVolumesOfTheQueue(t *testing.T) {
	c := startOwnerTestbed(t)
	c.addUser("ralf", "member", "red")
	rita, ralf, vera := c.users["rita"], c.users["ralf"], c.users["vera"]
	c.writeVolume(rita, "red", "team", "shared")
	personal := c.writeVolume(rita, "red", "dev", "private", "--personal").Volume.Definition.Id

	c.mustRunCLI(ralf, "volume", "pull", "team", filepath.Join(t.TempDir(), "copy"))
	c.wantCLIError(ralf, "only its creator or an operator", "volume", "rm", "team", "--yes")
	c.wantCLIError(ralf, "only its creator or an operator", "volume", "resize", "team", "1Mi")
	c.wantCLIError(vera, "vera", "volume", "create", "other")
	for _, u := range []*loggedInUser{ralf, vera, c.users["bea"]} {
		if out, err := c.runCLI(u, "volume", "pull", personal, filepath.Join(t.TempDir(), "copy")); err == nil {
			t.Errorf("%s downloaded the personal volume of rita: %s", u.name, out)
		}
	}
	for _, u := range []*loggedInUser{ralf, c.olga} {
		spec := c.shellJobSpec("reader", "red", "cat $LLMOS_VOLUME_DEV/file")
		spec.Roles[0].Volumes = []*pb.VolumeMount{{Name: "dev", Id: personal}}
		if resp, err := u.api.SubmitJob(c.Ctx, &pb.SubmitJobRequest{Spec: spec}); err == nil {
			t.Errorf("%s mounted the personal volume of rita in job %s", u.name, resp.JobId)
		}
	}

	// Each user has separate names, and an operator can clean up.
	c.writeVolume(ralf, "red", "dev", "other", "--personal")
	c.mustRunCLI(c.olga, "volume", "rm", personal, "--yes")
	c.mustRunCLI(ralf, "volume", "ls", "dev")
}
