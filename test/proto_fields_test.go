package test

import (
	"go/ast"
	"go/token"
	"go/types"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/tools/go/packages"
)

const protoPackage = module + "/proto/llmos/v1"

// TestProtoFieldsThatAreReadAreAlsoSet finds features that were never wired up: code depends on a
// field that no code fills in.
func TestProtoFieldsThatAreReadAreAlsoSet(t *testing.T) {
	uses := protoFieldUses(t)
	for _, field := range slices.Sorted(maps.Keys(uses.read)) {
		// Clients of the HTTP API can set any field of a request. The .proto files set the method options.
		setElsewhere := strings.Contains(field, "Request.") || strings.HasPrefix(field, "MethodCall.")
		// The agent decodes these messages from the Python SDK's JSON.
		setElsewhere = setElsewhere || strings.HasPrefix(field, "JoinRound.") || strings.HasPrefix(field, "SiteSettings.")
		if !uses.set[field] && !setElsewhere {
			t.Errorf("%s reads %s, but no code outside tests sets that field", uses.read[field], field)
		}
	}
}

// partialCopies lists the functions that deliberately copy only some fields of a message.
var partialCopies = map[string]string{
	"AdoptableVolumeState":  "a copy carries only the fields that place its version, and not those that change with the history",
	"Continue":              "a continued run inherits only the closed rounds, and neither the job nor the sites",
	"SpareSpec":             "a spare inherits only the fields that describe how the gang runs",
	"StoredParts":           "a store keeps only the fields that are needed to resume",
	"StoredPartVersion":     "a node gets only the fields that locate one part in a store",
	"adoptLoadedWeights":    "a node's report is trusted only for content from the service's own source",
	"adoptArtifactVersion":  "a node's report is trusted only for the fields that its proof covers",
	"storeExtractedWeights": "a node's report is trusted only for the fields that describe the content",
	"createTokenForUser":    "each optional field is validated before it is stored",
	"createVolume":          "the state machine sets the ID and the owner, which a request must not choose",
	"putVolumeVersion":      "a node's report is trusted only for the fields that describe the content",
}

// TestStateMachineDoesNotCopyRecordsByHand keeps a new field from being dropped on its way into the
// state.
func TestStateMachineDoesNotCopyRecordsByHand(t *testing.T) {
	got := slices.Sorted(maps.Keys(protoFieldUses(t).handCopies))
	if want := slices.Sorted(maps.Keys(partialCopies)); !slices.Equal(got, want) {
		t.Errorf("these functions copy a message field by field: %v, want only %v; use the Copy functions of package state", got, want)
	}
}

// fieldUses records how the product uses protobuf fields. Keys have the form "Message.Field".
type fieldUses struct {
	read       map[string]string // the position of one read
	set        map[string]bool
	handCopies map[string]bool // names of functions in fsm

	function string // the function that is being inspected
}

func protoFieldUses(t *testing.T) *fieldUses {
	t.Helper()
	if testing.Short() {
		t.Skip("type-checks the whole product")
	}
	uses, err := loadFieldUses()
	if err != nil {
		t.Fatal(err)
	}
	if len(uses.read) < 100 {
		t.Fatalf("found reads of only %d protobuf fields, want at least 100", len(uses.read))
	}
	return uses
}

var loadFieldUses = sync.OnceValues(func() (*fieldUses, error) {
	cfg := &packages.Config{Dir: "..", Mode: packages.NeedName | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo}
	pkgs, err := packages.Load(cfg, "./agent/...", "./cmd/...", "./fsm/...", "./proto/...", "./server/...", "./transport/...")
	if err != nil {
		return nil, err
	}
	uses := &fieldUses{read: map[string]string{}, set: map[string]bool{}, handCopies: map[string]bool{}}
	for _, pkg := range pkgs {
		if len(pkg.Errors) > 0 {
			return nil, pkg.Errors[0]
		}
		for _, file := range pkg.Syntax {
			if !strings.HasSuffix(pkg.Fset.File(file.Pos()).Name(), ".pb.go") {
				ast.Inspect(file, func(n ast.Node) bool { uses.record(pkg, n); return true })
			}
		}
	}
	return uses, nil
})

func (u *fieldUses) record(pkg *packages.Package, n ast.Node) {
	info := pkg.TypesInfo
	switch n := n.(type) {
	case *ast.FuncDecl:
		u.function = n.Name.Name
	case *ast.SelectorExpr:
		if field := selectedField(info, n); field != "" {
			u.read[field] = pkg.Fset.Position(n.Pos()).String()
		}
	case *ast.AssignStmt:
		for _, target := range n.Lhs {
			u.set[selectedField(info, target)] = true
		}
	case *ast.IncDecStmt:
		u.set[selectedField(info, n.X)] = true
	case *ast.UnaryExpr:
		if n.Op == token.AND {
			u.set[selectedField(info, n.X)] = true
		}
	case *ast.CompositeLit:
		u.recordLiteral(pkg, n)
	}
}

// minCopiedFields is the number of fields from one message of the same type that make a literal a copy.
const minCopiedFields = 3

func (u *fieldUses) recordLiteral(pkg *packages.Package, literal *ast.CompositeLit) {
	message := protoMessageName(pkg.TypesInfo.TypeOf(literal))
	if message == "" {
		return
	}
	copied := 0
	for _, element := range literal.Elts {
		pair, ok := element.(*ast.KeyValueExpr)
		if !ok {
			continue
		}
		field := message + "." + pair.Key.(*ast.Ident).Name
		value := pair.Value
		if call, ok := value.(*ast.CallExpr); ok {
			value = call.Fun
		}
		if selectedField(pkg.TypesInfo, value) == field {
			copied++ // A copy does not give the field a value.
		} else {
			u.set[field] = true
		}
	}
	if copied >= minCopiedFields && isWithinDir(pkg.PkgPath, module+"/fsm") {
		u.handCopies[u.function] = true
	}
}

// selectedField returns the protobuf field that e selects directly or through a getter, or "".
func selectedField(info *types.Info, e ast.Expr) string {
	selector, ok := e.(*ast.SelectorExpr)
	if !ok || info.Selections[selector] == nil {
		return ""
	}
	receiver := info.Selections[selector].Recv()
	message := protoMessageName(receiver)
	if message == "" {
		return ""
	}
	name := strings.TrimPrefix(selector.Sel.Name, "Get")
	// The getter of a oneof member has no field of its own.
	member, _, _ := types.LookupFieldOrMethod(receiver, true, nil, name)
	if _, isField := member.(*types.Var); !isField {
		return ""
	}
	return message + "." + name
}

// protoMessageName returns the name of a generated struct type or a pointer to it, or "".
func protoMessageName(t types.Type) string {
	if pointer, ok := types.Unalias(t).(*types.Pointer); ok {
		t = pointer.Elem()
	}
	named, ok := types.Unalias(t).(*types.Named)
	if !ok || named.Obj().Pkg() == nil || named.Obj().Pkg().Path() != protoPackage {
		return ""
	}
	return named.Obj().Name()
}
