package jobspec

import (
	"strings"
	"unicode/utf8"

	pb "llmos/proto/llmos/v1"
)

// placementRules returns the rules for the fields that constrain where a job runs.
func (d *decoder) placementRules(s *pb.JobSpec) []fieldRule {
	place := func(read func(p *pb.PlacementSpec) func(*yamlNode, string)) func(*yamlNode, string) {
		return func(n *yamlNode, field string) {
			if s.Placement == nil {
				s.Placement = &pb.PlacementSpec{}
			}
			read(s.Placement)(n, field)
		}
	}
	return []fieldRule{
		{"where", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.whereReader(&p.Where) })},
		{"within", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.stringReader(&p.Within) })},
		{"prefer_within", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.stringReader(&p.PreferWithin) })},
		{"spread", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.stringReader(&p.Spread) })},
		{"spread_skew", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.intReader(&p.SpreadSkew) })},
		{"one_per_node", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.boolReader(&p.OnePerNode) })},
		{"whole_node", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.boolReader(&p.WholeNode) })},
		{"near", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.stringOrListReader(&p.Near) })},
		{"apart", place(func(p *pb.PlacementSpec) func(*yamlNode, string) { return d.stringOrListReader(&p.Apart) })},
	}
}

// whereReader decodes a where condition. Syntax errors include the line and column in the file.
func (d *decoder) whereReader(into **pb.Expr) func(*yamlNode, string) {
	return func(n *yamlNode, field string) {
		var condition string
		d.stringReader(&condition)(n, field)
		if n.kind != kindString {
			return
		}
		e, problem := parseWhere(condition)
		if problem == nil {
			*into = e
			return
		}
		line, column := d.sourcePosition(n, problem.offset)
		d.addErrorf(field, line, "column %d: %s", column, problem.text).Hint("%s", problem.hint)
	}
}

// sourcePosition converts a byte offset in the scalar n to a 1-based line and column in the file.
// Folded lines or escapes can make the scalar differ from the source text. In that case, the result
// is the scalar's first line and the column within the scalar.
func (d *decoder) sourcePosition(n *yamlNode, offset int) (line, column int) {
	begin := strings.LastIndexByte(n.text[:offset], '\n') + 1
	part, _, _ := strings.Cut(n.text[begin:], "\n")
	row := strings.Count(n.text[:begin], "\n")
	for i := max(n.line-1, 0) + row; i < len(d.sourceLines) && i <= n.line+row; i++ {
		if at := strings.Index(d.sourceLines[i], part); part != "" && at >= 0 {
			return i + 1, utf8.RuneCountInString(d.sourceLines[i][:at+offset-begin]) + 1
		}
	}
	return n.line, utf8.RuneCountInString(n.text[:offset]) + 1
}
