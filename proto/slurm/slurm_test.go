package slurm

import (
	"slices"
	"strings"
	"testing"

	"llmos/proto/fault"
)

func TestHostListsFoldAndExpand(t *testing.T) {
	for folded, hosts := range map[string]string{
		"gpu1":             "gpu1",
		"gpu[1-3,7]":       "gpu1 gpu2 gpu3 gpu7",
		"gpu[08-10]":       "gpu08 gpu09 gpu10",
		"a[1-2],b[1-2],cc": "a1 a2 b1 b2 cc",
	} {
		want := strings.Fields(hosts)
		if got := FoldHosts(want); got != folded {
			t.Errorf("FoldHosts(%q) = %q, want %q", want, got, folded)
		}
		if got, err := ExpandHosts(folded); err != nil || !slices.Equal(got, want) {
			t.Errorf("ExpandHosts(%q) = %q, %v, want %q", folded, got, err, want)
		}
	}
	for _, list := range []string{"gpu[1-", "gpu[3-1]", "gpu[0-99999999999]"} {
		if hosts, err := ExpandHosts(list); err == nil {
			t.Errorf("ExpandHosts(%q) returned %d hosts, want an error", list, len(hosts))
		}
	}
}

func TestHostListsAreBounded(t *testing.T) {
	largestCluster := strings.Repeat("a", 248) + "[00001-16384]"
	if hosts, err := ExpandHosts(largestCluster); err != nil || len(hosts) != 16384 {
		t.Errorf("ExpandHosts() returned %d hosts and %v, want 16384 hosts", len(hosts), err)
	}
	const longName = "a name or range is longer than 255 bytes; separate the names with commas"
	for _, c := range []struct{ list, cause string }{
		{"a[0-65536]", "it has more than 65536 names; use smaller ranges"},
		{largestCluster + "," + largestCluster, "its names total more than 4 MiB; use smaller ranges"},
		{strings.Repeat("a", 100_000) + "[1-65536]", longName},
		{strings.Repeat("[1]", 100_000), longName},
		{"a[1-" + strings.Repeat("0", 100_000) + "1]", longName},
	} {
		want := "invalid host list " + fault.Quoted(c.list) + ": the list is too large: " + c.cause
		if _, err := ExpandHosts(c.list); err == nil || err.Error() != want {
			t.Errorf("ExpandHosts() = %v, want %q", err, want)
		}
	}
}

func TestCheckScriptNamesTheCause(t *testing.T) {
	for script, want := range map[string]string{
		" \n":                     "empty",
		"\xff\xfe#\x00!\x00":      "UTF-16",
		"\xef\xbb\xbf#!/bin/sh\n": "byte order mark",
		"\x7fELF\x00":             "--wrap",
		"echo\n":                  "first line",
		"#!/bin/sh\r\necho\r\n":   "DOS line breaks",
	} {
		if err := CheckScript(script); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("CheckScript(%q) = %v, want an error that contains %q", script, err, want)
		}
	}
}

func TestLayOutJobFillsFirstNodesWithGPUs(t *testing.T) {
	node := Share{CPUs: 8, GPUs: 4}
	nodes := []Capacity{{Total: node, Free: node}, {Total: node, Free: node}}
	shares, err := LayOutJob(Resources{MinNodes: 2, MaxNodes: 2, GPUs: 4}, nodes)
	if want := []Share{{Tasks: 1, CPUs: 1, GPUs: 3}, {Tasks: 1, CPUs: 1, GPUs: 1}}; err != nil || !slices.Equal(shares, want) {
		t.Errorf("LayOutJob(-N2 -G4) = %v, %v, want %v", shares, err, want)
	}
}
