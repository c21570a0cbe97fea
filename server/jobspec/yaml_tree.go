package jobspec

import (
	"errors"
	"fmt"
	"strings"

	"github.com/goccy/go-yaml/ast"
	"github.com/goccy/go-yaml/parser"

	"llmos/proto/fault"
	"llmos/proto/util/textfile"
	"llmos/proto/util/textfile/boundedyaml"
)

// nodeKind is the type of a YAML value.
type nodeKind int

const (
	kindNull nodeKind = iota
	kindBool
	kindNumber
	kindString
	kindList
	kindMapping
)

func (k nodeKind) String() string {
	return [...]string{"an empty value", "a boolean", "a number", "a string", "a list", "a mapping"}[k]
}

// yamlNode is a YAML value with aliases resolved and merge keys applied. An alias shares the node
// of its anchor, so a tree can expand to far more values than it has nodes. boundedyaml.Parse
// limits that expansion, and so the cost of a traversal. Line numbers start at 1.
type yamlNode struct {
	kind   nodeKind
	line   int
	text   string         // literal text of a scalar
	items  []*yamlNode    // items of a list
	fields []mappingEntry // entries of a mapping, without duplicate keys
}

// mappingEntry is one key-value pair of a mapping.
type mappingEntry struct {
	key    string
	line   int
	value  *yamlNode
	merged bool // the entry came from a merge key
}

// parseTree parses a single YAML document. It returns nil if an error prevents further decoding.
func (d *decoder) parseTree(src []byte) *yamlNode {
	if len(src) > MaxFileBytes {
		d.addErrorf("", 0, "the file is %d bytes long; the limit is %d", len(src), MaxFileBytes).
			Hint("put large values in a separate file and pass its path")
		return nil
	}
	src, err := textfile.NormalizeYAMLWithLimit(src, maxYAMLTokens)
	if err != nil {
		d.errs = append(d.errs, fault.From(err))
		return nil
	}
	d.sourceLines = strings.Split(string(src), "\n")
	file := d.parseYAML(src)
	if file == nil {
		return nil
	}
	var body ast.Node
	for _, doc := range file.Docs {
		switch {
		case doc.Body == nil || doc.Body.Type() == ast.CommentType:
		case doc.Body.Type() == ast.DirectiveType:
			d.addErrorf("", astLine(doc.Body), "YAML directives are not supported").Hint("remove the line")
			return nil
		case body != nil:
			d.addErrorf("", astLine(doc.Body), "the file contains more than one YAML document").Hint("put each job in a separate file")
			return nil
		default:
			body = doc.Body
		}
	}
	if body == nil {
		d.addErrorf("", 0, "the file is empty").Hint("a minimal job file has one line: command: echo hello")
		return nil
	}
	b := &treeBuilder{d: d, anchors: map[string]*yamlNode{}}
	root := b.buildNode(body, 0, "")
	if root == nil || b.failed {
		return nil
	}
	return root
}

// parseYAML runs the YAML parser. It returns nil after an error.
func (d *decoder) parseYAML(src []byte) (file *ast.File) {
	line, problem := textfile.RunYAMLParser(func() (err error) {
		file, err = boundedyaml.Parse(src, maxYAMLTokens, parser.AllowDuplicateMapKey())
		if limitErr := (*boundedyaml.LimitError)(nil); errors.As(err, &limitErr) {
			d.addErrorf("", limitErr.Line, "%s", limitErr.Message).Hint("%s", limitErr.Hint)
			return nil
		}
		return err
	})
	if problem == "" {
		return file
	}
	e := d.addErrorf("", line, "invalid YAML: %s", problem)
	if line > 0 && line <= len(d.sourceLines) && strings.Contains(d.sourceLines[line-1], "${") {
		e.Hint("inside brackets or braces, put quotes around text that contains ${...}: \"${LLMOS_PORT_HTTP}\"")
	}
	return nil
}

func astLine(n ast.Node) int {
	if tk := n.GetToken(); tk != nil && tk.Position != nil {
		return tk.Position.Line
	}
	return 0
}

// treeBuilder converts the parser's AST to yamlNode values.
type treeBuilder struct {
	d         *decoder
	anchors   map[string]*yamlNode
	nodeCount int
	failed    bool // an error has made the tree unusable
}

func (b *treeBuilder) fail(n ast.Node, field, format string, args ...any) *yamlNode {
	b.failed = true
	b.d.addErrorf(field, astLine(n), format, args...)
	return nil
}

// buildNode converts n, which is the value of field. It returns nil after an error.
func (b *treeBuilder) buildNode(n ast.Node, depth int, field string) *yamlNode {
	if n == nil {
		return &yamlNode{kind: kindNull}
	}
	if b.nodeCount++; b.nodeCount > maxYAMLNodes || depth > 2*boundedyaml.MaxDepth {
		if b.failed {
			return nil
		}
		return b.fail(n, field, "the file has more than %d values or is nested too deeply", maxYAMLNodes)
	}
	switch n := n.(type) {
	case *ast.NullNode:
		return &yamlNode{kind: kindNull, line: astLine(n)}
	case *ast.BoolNode:
		return &yamlNode{kind: kindBool, line: astLine(n), text: n.Token.Value}
	case *ast.IntegerNode, *ast.FloatNode, *ast.InfinityNode, *ast.NanNode:
		return &yamlNode{kind: kindNumber, line: astLine(n), text: n.GetToken().Value}
	case *ast.StringNode:
		return &yamlNode{kind: kindString, line: astLine(n), text: n.Value}
	case *ast.LiteralNode:
		return &yamlNode{kind: kindString, line: astLine(n), text: n.Value.Value}
	case *ast.SequenceNode:
		return b.buildList(n, depth, field)
	case *ast.MappingNode:
		return b.buildMapping(n, n.Values, depth, field)
	case *ast.MappingValueNode:
		return b.buildMapping(n, []*ast.MappingValueNode{n}, depth, field)
	case *ast.AnchorNode:
		return b.buildAnchor(n, depth, field)
	case *ast.AliasNode:
		name := n.Value.GetToken().Value
		if target := b.anchors[name]; target != nil {
			return target
		}
		return b.fail(n, field, "YAML alias *%s has no preceding anchor &%s", name, name)
	case *ast.TagNode:
		return b.fail(n, field, "YAML tag %s is not supported", quoteInput(n.Start.Value))
	default:
		return b.fail(n, field, "unsupported YAML syntax")
	}
}

func (b *treeBuilder) buildList(n *ast.SequenceNode, depth int, field string) *yamlNode {
	out := &yamlNode{kind: kindList, line: astLine(n)}
	for i, v := range n.Values {
		item := b.buildNode(v, depth+1, fmt.Sprintf("%s[%d]", field, i))
		if item == nil {
			return nil
		}
		out.items = append(out.items, item)
	}
	return out
}

func (b *treeBuilder) buildAnchor(n *ast.AnchorNode, depth int, field string) *yamlNode {
	value := b.buildNode(n.Value, depth+1, field)
	if value != nil && n.Name != nil {
		b.anchors[n.Name.GetToken().Value] = value
	}
	return value
}

// buildMapping converts a mapping and keeps the order of the entries. Explicit entries override
// entries from merge keys.
func (b *treeBuilder) buildMapping(n ast.Node, values []*ast.MappingValueNode, depth int, field string) *yamlNode {
	out := &yamlNode{kind: kindMapping, line: astLine(n)}
	if len(values) > 0 {
		out.line = astLine(values[0].Key)
	}
	index := map[string]int{}
	for _, v := range values {
		key, ok := scalarKey(v.Key)
		if !ok {
			return b.fail(v.Key, field, "a YAML mapping key must be a plain string")
		}
		at := strings.TrimPrefix(field+"."+key, ".")
		value := b.buildNode(v.Value, depth+1, at)
		if value == nil {
			return nil
		}
		if v.Key.IsMergeKey() {
			if !b.applyMergeKey(out, index, v, value, at) {
				return nil
			}
			continue
		}
		e := mappingEntry{key: key, line: astLine(v.Key), value: value}
		if value.line == 0 {
			value.line = e.line
		}
		if i, taken := index[key]; !taken {
			index[key] = len(out.fields)
			out.fields = append(out.fields, e)
		} else if out.fields[i].merged {
			out.fields[i] = e
		} else {
			b.d.addErrorf(at, e.line, "duplicate field; the field is already set on line %d", out.fields[i].line).Hint("remove the duplicate")
		}
	}
	return out
}

// applyMergeKey adds the entries of a mapping, or of a list of mappings, that out does not have
// yet. It returns false after an error.
func (b *treeBuilder) applyMergeKey(out *yamlNode, index map[string]int, v *ast.MappingValueNode, value *yamlNode, field string) bool {
	sources := []*yamlNode{value}
	if value.kind == kindList {
		sources = value.items
	}
	for _, src := range sources {
		if src.kind != kindMapping {
			b.fail(v.Key, field, "the YAML merge key << requires a mapping, not %s", src.kind)
			return false
		}
		for _, e := range src.fields {
			if b.nodeCount++; b.nodeCount > maxYAMLNodes {
				b.fail(v.Key, field, "the file has more than %d values after YAML merge keys are expanded", maxYAMLNodes)
				return false
			}
			if _, taken := index[e.key]; !taken {
				e.merged = true
				index[e.key] = len(out.fields)
				out.fields = append(out.fields, e)
			}
		}
	}
	return true
}

func scalarKey(key ast.MapKeyNode) (string, bool) {
	switch k := key.(type) {
	case *ast.StringNode:
		return k.Value, true
	case *ast.IntegerNode, *ast.FloatNode, *ast.BoolNode, *ast.NullNode, *ast.MergeKeyNode:
		return k.GetToken().Value, true
	default:
		return "", false
	}
}
