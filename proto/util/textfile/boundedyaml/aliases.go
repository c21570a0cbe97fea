package boundedyaml

import "github.com/goccy/go-yaml/ast"

// Limits on the content that the aliases of one file repeat. A merge key (<<: *name) is a use of an
// alias. A value takes at least 2 bytes in a job spec, so both limits are above the content of a
// job of limits.SpecBytes.
const (
	maxAliasValues = 400_000
	maxAliasBytes  = 16 << 20
)

// expandedSize is the size of a YAML value after all aliases are replaced by the values of their anchors.
type expandedSize struct {
	values int // scalars, lists and mappings; a key is not a value
	bytes  int // text of the scalars and keys
}

func (s *expandedSize) add(other expandedSize) {
	s.values += other.values
	s.bytes += other.bytes
}

// aliasMeter measures the content that aliases repeat, without expanding any alias. The meter
// visits each node of the syntax tree once.
type aliasMeter struct {
	anchors  map[string]expandedSize
	repeated expandedSize
	err      error // the first exceeded limit
}

// checkAliasExpansion returns an error if the aliases of a file repeat too much content.
func checkAliasExpansion(file *ast.File) error {
	m := &aliasMeter{anchors: map[string]expandedSize{}}
	for _, doc := range file.Docs {
		m.measure(doc.Body)
	}
	return m.err
}

// measure returns the expanded size of n. Measuring stops at the first exceeded limit, so a size
// cannot overflow.
func (m *aliasMeter) measure(n ast.Node) expandedSize {
	if n == nil || m.err != nil {
		return expandedSize{}
	}
	size := expandedSize{values: 1}
	switch n := n.(type) {
	case *ast.SequenceNode:
		for _, item := range n.Values {
			size.add(m.measure(item))
		}
	case *ast.MappingNode:
		for _, entry := range n.Values {
			size.add(m.measure(entry))
		}
	case *ast.MappingValueNode:
		size = m.measure(n.Key)
		size.values = max(size.values-1, 0)
		size.add(m.measure(n.Value))
	case *ast.MappingKeyNode:
		return m.measure(n.Value)
	case *ast.TagNode:
		return m.measure(n.Value)
	case *ast.AnchorNode:
		size = m.measure(n.Value)
		if n.Name != nil {
			m.anchors[n.Name.GetToken().Value] = size
		}
	case *ast.AliasNode:
		return m.measureAlias(n)
	case *ast.LiteralNode:
		size.bytes = len(n.Value.Value)
	case ast.ScalarNode:
		size.bytes = len(n.GetToken().Value)
	}
	return size
}

// measureAlias adds the size of an alias's anchor to the repeated content. An alias without an
// anchor has no size, and the decoder reports that alias.
func (m *aliasMeter) measureAlias(n *ast.AliasNode) expandedSize {
	const hint = "use fewer aliases (*name), especially inside values that other aliases repeat"
	size := m.anchors[n.Value.GetToken().Value]
	m.repeated.add(size)
	line := n.GetToken().Position.Line
	switch {
	case m.repeated.values > maxAliasValues:
		m.err = limitErrorf(line, hint, "the YAML aliases up to this line expand to %d values; the limit is %d", m.repeated.values, maxAliasValues)
	case m.repeated.bytes > maxAliasBytes:
		m.err = limitErrorf(line, hint, "the YAML aliases up to this line expand to %d bytes of text; the limit is %d", m.repeated.bytes, maxAliasBytes)
	}
	return size
}
