package datacmd

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"llmos/cmd/llmos/cli/clibase"
	"llmos/proto/arrayoutput"
	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/objstore"
)

func showArtifacts(a *clibase.App, list *pb.ListArtifactsResponse, withKinds bool) {
	if len(list.Artifacts) == 0 {
		a.Eprintf("no artifacts found; to upload an artifact, run: llmos data push PATH NAME\n")
		return
	}
	t := &clibase.Table{Header: []string{"NAME", "NEWEST", "SIZE", "FILES", "MADE", "VERSIONS", "QUEUE", "TAGS"}, RightAligned: map[int]bool{1: true, 2: true, 3: true, 5: true}}
	if withKinds {
		t.Header = append(t.Header, "KIND")
	}
	for _, v := range list.Artifacts {
		newest := &pb.ArtifactVersion{}
		if len(v.Versions) > 0 {
			newest = v.Versions[0]
		}
		var tags []string
		for _, tag := range v.Artifact.GetTags() {
			tags = append(tags, fmt.Sprintf("%s@%d", tag.Name, tag.Version))
		}
		size, files := sumOutput(newest, v.Versions)
		texts := []string{v.Artifact.GetName(), fmt.Sprintf("@%d", newest.Version), humanize.CompactBytes(size), fmt.Sprint(files),
			clibase.FormatDuration(a.SinceUnixMilli(newest.CreatedMs)) + " ago", fmt.Sprint(len(v.Versions)),
			cmp.Or(v.Artifact.GetQueue(), "all"), strings.Join(tags, ", "), describePurpose(v.Artifact.GetPurpose())}
		var row []clibase.TableCell
		for _, text := range texts[:len(t.Header)] {
			row = append(row, clibase.PlainCell(text))
		}
		t.AddRow(row...)
	}
	a.PrintTable(t)
}

// sumOutput returns the size and the file count of newest, or of the array's output to which newest belongs.
func sumOutput(newest *pb.ArtifactVersion, versions []*pb.ArtifactVersion) (size, files int64) {
	if !arrayoutput.HasSeveralParts(newest) {
		return newest.SizeBytes, int64(newest.Files)
	}
	for _, part := range arrayoutput.Collect(newest, slices.Values(versions)).Parts {
		size += part.Version.SizeBytes
		files += int64(part.Version.Files)
	}
	return size, files
}

// describePurpose returns a text such as "code" or "written files of train-1".
func describePurpose(p *pb.ArtifactPurpose) string {
	text := strings.TrimPrefix(p.GetKind().String(), "ARTIFACT_KIND_")
	text = strings.ToLower(strings.ReplaceAll(text, "_", " "))
	if p.GetJobId() != "" {
		text += " of " + clibase.SanitizeLine(p.JobId)
	}
	return text
}

// artifactVersionTable returns a table of an artifact's versions and the nodes that store each
// version.
func artifactVersionTable(a *clibase.App, v *pb.ArtifactView, nodes map[string]string) *clibase.Table {
	t := &clibase.Table{Header: []string{"VERSION", "TAGS", "SIZE", "FILES", "MADE", "BY", "SHA256", "NODES", "FROM"}, RightAligned: map[int]bool{0: true, 2: true, 3: true}}
	for _, one := range v.Versions {
		var tags []string
		for _, tag := range v.Artifact.GetTags() {
			if tag.Version == one.Version {
				tags = append(tags, tag.Name)
			}
		}
		if one.Pin != nil {
			tags = append(tags, "(pinned)")
		}
		held := clibase.TableCell{Color: clibase.ColorRed, Text: "lost"}
		if len(one.NodeIds) > 0 {
			var names []string
			for _, id := range one.NodeIds {
				names = append(names, cmp.Or(nodes[id], id))
			}
			slices.Sort(names)
			held = clibase.PlainCell(strings.Join(names, ","))
		}
		switch s := one.Store; {
		case s.GetStoredMs() > 0:
			held.Text += " (stored)"
		case s.GetError() != "":
			held = clibase.TableCell{Text: held.Text + " (" + clibase.SanitizeLine(s.Error) + ")", Color: clibase.ColorYellow}
		}
		t.AddRow(clibase.PlainCell(fmt.Sprintf("@%d", one.Version)), clibase.PlainCell(cmp.Or(strings.Join(tags, " "), "-")), clibase.PlainCell(humanize.CompactBytes(one.SizeBytes)), clibase.PlainCell(fmt.Sprint(one.Files)),
			clibase.PlainCell(clibase.FormatDuration(a.SinceUnixMilli(one.CreatedMs))+" ago"), clibase.PlainCell(cmp.Or(one.User, "-")), clibase.PlainCell(fmt.Sprintf("%.12x", one.ManifestSha256[:min(len(one.ManifestSha256), 6)])),
			held, clibase.PlainCell(one.Source))
	}
	return t
}

func showDataUsage(a *clibase.App, used *diskUsage, nodes *pb.ListNodesResponse) {
	t := &clibase.Table{Header: []string{"ARTIFACT", "VERSIONS", "OWN", "SHARED", "ON DISKS", "OWNER"}, RightAligned: map[int]bool{1: true, 2: true, 3: true, 4: true}}
	for _, v := range used.Artifacts {
		t.AddRow(clibase.PlainCell(v.Name), clibase.PlainCell(fmt.Sprint(v.Versions)), clibase.PlainCell(humanize.CompactBytes(v.Own)), clibase.PlainCell(humanize.CompactBytes(v.Shared)), clibase.PlainCell(humanize.CompactBytes(v.Disks)),
			clibase.PlainCell(clibase.SanitizeLine(v.Owner)))
	}
	a.PrintTable(t)
	a.Printf("\nTotal: %s of unique files. Files that several versions or artifacts share are stored and counted once.\n", humanize.CompactBytes(used.Total))
	if used.Unknown > 0 {
		a.Printf("Versions for which no node returned a file list: %d. These versions are counted as sharing no files.\n", used.Unknown)
	}
	a.Printf("\n")
	t = &clibase.Table{Header: []string{"NODE", "ARTIFACTS", "FREE"}, RightAligned: map[int]bool{1: true, 2: true}}
	for _, n := range nodes.Nodes {
		free := "-"
		if n.GetSample().GetDiskFreeBytes() > 0 {
			free = humanize.CompactBytes(n.Sample.DiskFreeBytes)
		}
		t.AddRow(clibase.PlainCell(n.GetNode().GetName()), clibase.PlainCell(humanize.CompactBytes(used.Nodes[n.GetNode().GetId()])),
			clibase.PlainCell(free))
	}
	a.PrintTable(t)
}

// redactURL removes the credentials, query and fragment from a URL, so that other users may see the
// result.
func redactURL(address string) string {
	if bucket, err := objstore.ParseExternalAddress(address); err == nil {
		return bucket.String()
	}
	u, err := url.Parse(address)
	if err != nil {
		return "(invalid URL)"
	}
	return (&url.URL{Scheme: u.Scheme, Host: u.Host, Path: u.Path}).String()
}
