// Command generate regenerates the Go code in proto/llmos/v1. It compiles the .proto files with
// protocompile, so protoc is not needed, and runs the two plugins that go.mod pins as tools. It
// also extracts the comments for the OpenAPI document, and writes the policies of the RPCs and the
// functions that copy the state's records. Run it with `make proto` from the repository root.
package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sort"

	"github.com/bufbuild/protocompile"
	"github.com/bufbuild/protocompile/linker"
	_ "google.golang.org/genproto/googleapis/api/annotations" // registers google/api/annotations.proto
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

const protoRoot = "proto"

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "gen:", err)
		os.Exit(1)
	}
}

func run() error {
	names, err := listProtoFiles()
	if err != nil {
		return err
	}
	files, err := compile(&protocompile.SourceResolver{ImportPaths: []string{protoRoot}}, names...)
	if err != nil {
		return fmt.Errorf("compile %s: %w", protoRoot, err)
	}
	if err := writePolicies(files); err != nil {
		return err
	}
	if err := writeComments(files); err != nil {
		return err
	}
	request := &pluginpb.CodeGeneratorRequest{
		FileToGenerate: names,
		Parameter:      proto.String("paths=source_relative"),
		ProtoFile:      withDependencies(files),
	}
	for _, plugin := range []string{"protoc-gen-go", "protoc-gen-go-grpc"} {
		if err := runPlugin(plugin, request); err != nil {
			return err
		}
	}
	return writeCopies(request)
}

func compile(sources protocompile.Resolver, names ...string) (linker.Files, error) {
	compiler := protocompile.Compiler{
		Resolver: protocompile.CompositeResolver{
			sources,
			protocompile.ResolverFunc(findLinkedFile),
		},
		SourceInfoMode: protocompile.SourceInfoStandard,
	}
	return compiler.Compile(context.Background(), names...)
}

// listProtoFiles returns the sorted paths of the .proto files, relative to protoRoot.
func listProtoFiles() ([]string, error) {
	paths, err := filepath.Glob(filepath.Join(protoRoot, "llmos", "v1", "*.proto"))
	if err != nil {
		return nil, err
	}
	names := make([]string, 0, len(paths))
	for _, p := range paths {
		rel, err := filepath.Rel(protoRoot, p)
		if err != nil {
			return nil, err
		}
		names = append(names, filepath.ToSlash(rel))
	}
	sort.Strings(names)
	return names, nil
}

// findLinkedFile resolves an import from the descriptors linked into this binary.
func findLinkedFile(path string) (protocompile.SearchResult, error) {
	fd, err := protoregistry.GlobalFiles.FindFileByPath(path)
	if err != nil {
		return protocompile.SearchResult{}, err
	}
	return protocompile.SearchResult{Proto: protodesc.ToFileDescriptorProto(fd)}, nil
}

// withDependencies returns the files and their transitive imports, dependencies first.
func withDependencies(files linker.Files) []*descriptorpb.FileDescriptorProto {
	var out []*descriptorpb.FileDescriptorProto
	seen := map[string]bool{}
	var visit func(fd protoreflect.FileDescriptor)
	visit = func(fd protoreflect.FileDescriptor) {
		if seen[fd.Path()] {
			return
		}
		seen[fd.Path()] = true
		imports := fd.Imports()
		for i := range imports.Len() {
			visit(imports.Get(i).FileDescriptor)
		}
		out = append(out, protodesc.ToFileDescriptorProto(fd))
		if result, ok := fd.(linker.Result); ok {
			out[len(out)-1] = result.FileDescriptorProto() // preserves comments
		}
	}
	for _, f := range files {
		visit(f)
	}
	return out
}

// runPlugin runs a protoc plugin and writes the generated files.
func runPlugin(plugin string, request *pluginpb.CodeGeneratorRequest) error {
	in, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	cmd := exec.Command("go", "tool", plugin)
	cmd.Stdin, cmd.Stderr = bytes.NewReader(in), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("run %s: %w", plugin, err)
	}
	response := &pluginpb.CodeGeneratorResponse{}
	if err := proto.Unmarshal(out, response); err != nil {
		return fmt.Errorf("cannot decode the response of %s: %w", plugin, err)
	}
	if response.Error != nil {
		return fmt.Errorf("%s: %s", plugin, response.GetError())
	}
	for _, f := range response.File {
		if err := os.WriteFile(filepath.Join(protoRoot, f.GetName()), []byte(f.GetContent()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
