package cli

import (
	"cmp"
	"fmt"
	"net/url"
	"slices"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/proto/util/humanize"
	"llmos/transport/objstore"
)

func showArtifacts(a *app, list *pb.ListArtifactsResponse) {
	if len(list.Artifacts) == 0 {
		a.eprintf("no artifacts found; to upload an artifact, run: llmos data push PATH NAME\n")
		return
	}
	t := &table{header: []string{"NAME", "NEWEST", "SIZE", "FILES", "MADE", "VERSIONS", "QUEUE", "TAGS"}, rightAligned: map[int]bool{1: true, 2: true, 3: true, 5: true}}
	for _, v := range list.Artifacts {
		newest := &pb.ArtifactVersion{}
		if len(v.Versions) > 0 {
			newest = v.Versions[0]
		}
		var tags []string
		for _, tag := range v.Artifact.GetTags() {
			tags = append(tags, fmt.Sprintf("%s@%d", tag.Name, tag.Version))
		}
		t.addRow(plainCell(v.Artifact.GetName()), plainCell(fmt.Sprintf("@%d", newest.Version)), plainCell(humanize.CompactBytes(newest.SizeBytes)), plainCell(fmt.Sprint(newest.Files)),
			plainCell(formatDuration(a.sinceUnixMilli(newest.CreatedMs))+" ago"), plainCell(fmt.Sprint(len(v.Versions))), plainCell(cmp.Or(v.Artifact.GetQueue(), "all")), plainCell(strings.Join(tags, ", ")))
	}
	a.printTable(t)
}

// artifactVersionTable returns a table of an artifact's versions and the nodes that store each
// version.
func artifactVersionTable(a *app, v *pb.ArtifactView, nodes map[string]string) *table {
	t := &table{header: []string{"VERSION", "TAGS", "SIZE", "FILES", "MADE", "BY", "SHA256", "NODES", "FROM"}, rightAligned: map[int]bool{0: true, 2: true, 3: true}}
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
		held := tableCell{color: colorRed, text: "lost"}
		if len(one.NodeIds) > 0 {
			var names []string
			for _, id := range one.NodeIds {
				names = append(names, cmp.Or(nodes[id], id))
			}
			slices.Sort(names)
			held = plainCell(strings.Join(names, ","))
		}
		switch s := one.Store; {
		case s.GetStoredMs() > 0:
			held.text += " (stored)"
		case s.GetError() != "":
			held = tableCell{text: held.text + " (" + sanitizeLine(s.Error) + ")", color: colorYellow}
		}
		t.addRow(plainCell(fmt.Sprintf("@%d", one.Version)), plainCell(cmp.Or(strings.Join(tags, " "), "-")), plainCell(humanize.CompactBytes(one.SizeBytes)), plainCell(fmt.Sprint(one.Files)),
			plainCell(formatDuration(a.sinceUnixMilli(one.CreatedMs))+" ago"), plainCell(cmp.Or(one.User, "-")), plainCell(fmt.Sprintf("%.12x", one.ManifestSha256[:min(len(one.ManifestSha256), 6)])),
			held, plainCell(one.Source))
	}
	return t
}

func showDataUsage(a *app, used *diskUsage, nodes *pb.ListNodesResponse) {
	t := &table{header: []string{"ARTIFACT", "VERSIONS", "OWN", "SHARED", "ON DISKS", "OWNER"}, rightAligned: map[int]bool{1: true, 2: true, 3: true, 4: true}}
	for _, v := range used.Artifacts {
		t.addRow(plainCell(v.Name), plainCell(fmt.Sprint(v.Versions)), plainCell(humanize.CompactBytes(v.Own)), plainCell(humanize.CompactBytes(v.Shared)), plainCell(humanize.CompactBytes(v.Disks)),
			plainCell(sanitizeLine(v.Owner)))
	}
	a.printTable(t)
	a.printf("\nTotal: %s of unique files. Files that several versions or artifacts share are stored and counted once.\n", humanize.CompactBytes(used.Total))
	if used.Unknown > 0 {
		a.printf("Versions for which no node returned a file list: %d. These versions are counted as sharing no files.\n", used.Unknown)
	}
	a.printf("\n")
	t = &table{header: []string{"NODE", "ARTIFACTS", "FREE"}, rightAligned: map[int]bool{1: true, 2: true}}
	for _, n := range nodes.Nodes {
		free := "-"
		if n.GetSample().GetDiskFreeBytes() > 0 {
			free = humanize.CompactBytes(n.Sample.DiskFreeBytes)
		}
		t.addRow(plainCell(n.GetNode().GetName()), plainCell(humanize.CompactBytes(used.Nodes[n.GetNode().GetId()])), plainCell(free))
	}
	a.printTable(t)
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
