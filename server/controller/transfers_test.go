package controller_test

import (
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"

	pb "llmos/proto/llmos/v1"
	"llmos/server/controller"
)

// reportFetches reports a node's downloads as its agent would. Each download is TASK@STEP with its
// source node; sources that fail follow a "!". A "/" and a number after the download name
// a selection of files. The word "whole" precedes the completed downloads.
func (r *testController) reportFetches(words []string) {
	node, session := r.parseSession(words[0])
	m := &pb.Transfers{}
	complete := false
	for _, word := range words[1:] {
		if word == "whole" {
			complete = true
			continue
		}
		what, from, _ := strings.Cut(word, "=")
		what, selected, _ := strings.Cut(what, "/")
		selection, _ := strconv.ParseUint(selected, 10, 64)
		digest := sha256.Sum256([]byte(what))
		if complete {
			m.WholeSha256 = append(m.WholeSha256, digest[:])
			continue
		}
		t := &pb.Transfer{ContentSha256: digest[:], Name: what, Selection: selection, TicketWanted: from == ""}
		from, failing, _ := strings.Cut(from, "!")
		if from != "" {
			t.SourceIds = strings.Split(from, ",")
		}
		if failing != "" {
			t.FailingIds = strings.Split(failing, ",")
		}
		m.Transfers = append(m.Transfers, t)
	}
	r.loop.Step(controller.TransfersReceived{NodeID: node, Session: session, Transfers: m}, r.now)
}

// formatRoute formats the download sources that the controller assigns to a node.
func formatRoute(g controller.SendRoute) string {
	text := fmt.Sprintf("guide %s/%d:", g.NodeID, g.Session)
	if g.Route.Fault != nil {
		return text + " " + g.Route.Fault.Message + "\n"
	}
	for _, s := range g.Route.Sources {
		text += " " + s.NodeId + "=" + s.Addr
	}
	if len(g.Bases) > 0 {
		text += fmt.Sprintf(" with %d bases", len(g.Bases))
	}
	return text + "\n"
}
