package envbuild

import (
	"context"
	"embed"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"llmos/agent/envspec"
)

// This file serves the Python processes in which the installers build wheels. A process connects when it
// starts, sends a wheelRequest, and receives the name of a restored wheel or an empty line. After an empty
// line, the process builds the wheel and sends a wheelResult.

//go:embed python/*.py
var hookFiles embed.FS

// hookPathFile loads the hook in pip's isolated builds, for which pip replaces PYTHONPATH.
const hookPathFile = "llmos-wheels.pth"

// wheelRequest describes a wheel that an installer is about to build.
type wheelRequest struct {
	Source    string            `json:"source"`    // the package's directory
	Directory string            `json:"directory"` // where the wheel belongs
	Settings  string            `json:"settings"`  // the installer's options for the build backend
	Variables map[string]string `json:"variables"`
	Python    string            `json:"python"` // version and ABI
	Path      []string          `json:"path"`   // sys.path
	NoCache   bool              `json:"no_cache"`
}

// wheelResult describes a finished build of a wheel.
type wheelResult struct {
	Wheel   string   `json:"wheel"`   // file name
	Lookups []string `json:"lookups"` // see parseLookups
	Modules []string `json:"modules"` // the files of the imported modules
}

// wheelServer restores and stores the wheels of one environment build.
type wheelServer struct {
	dir          string // has the hook and the socket
	root, prefix string // of the environment
	project      string // the build's copy of the project
	workdir      string
	setup        string
	setupScripts string            // see readSetupScripts
	owner        string            // see envspec.Options.Owner
	env          []string          // the variables with which the build has started
	jobVariables map[string]string // see envspec.Options.Variables
	secrets      buildSecrets
	node         nodeDigester
	noCache      bool
	store        *wheelStore
	privateStore *wheelStore // see storeFor
	log          *buildLog

	mu                  sync.Mutex
	variables           map[string]bool // the names of the variables that the build has used
	hasPartialVariables bool            // see useVariables
	toolVariables       envspec.ToolVariables
}

// start writes the hook, and serves connections until the caller calls stop.
func (s *wheelServer) start(ctx context.Context) (stop func(), err error) {
	files, _ := fs.Sub(hookFiles, "python") // the name is valid
	if err := os.CopyFS(s.dir, files); err != nil {
		return nil, err
	}
	dir, err := os.Open(s.dir)
	if err != nil {
		return nil, err
	}
	listener, err := net.Listen("unix", fmt.Sprintf("/proc/self/fd/%d/socket", dir.Fd())) // a socket's path must be short
	if err != nil {
		_ = dir.Close()
		return nil, err
	}
	ctx, cancel := context.WithCancel(ctx)
	var group sync.WaitGroup
	group.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			context.AfterFunc(ctx, func() { _ = conn.Close() })
			group.Go(func() { s.serve(ctx, conn) })
		}
	})
	return func() {
		cancel()
		_ = listener.Close()
		group.Wait()
		_ = dir.Close()
	}, nil
}

// pythonPath returns the environment variable that loads the hook, as NAME=value.
func (s *wheelServer) pythonPath(env []string) string {
	return "PYTHONPATH=" + strings.TrimSuffix(s.dir+":"+lookupEnv(env, "PYTHONPATH"), ":")
}

// addHook makes the environment's Python load the hook without PYTHONPATH.
func (s *wheelServer) addHook() {
	if site := findSitePackages(s.prefix); site != "" {
		line := "import sys; sys.path.append(" + strconv.Quote(s.dir) + "); sys.version_info >= (3, 7) and __import__('llmos_wheels'); sys.path.pop()\n"
		_ = os.WriteFile(filepath.Join(site, hookPathFile), []byte(line), 0o644) // without the hook, pip compiles the package
	}
}

// removeHook reverts addHook.
func (s *wheelServer) removeHook() error {
	if site := findSitePackages(s.prefix); site != "" {
		return os.RemoveAll(filepath.Join(site, hookPathFile))
	}
	return nil
}

// serve handles the build of one wheel. After any error, the installer builds the wheel as usual.
func (s *wheelServer) serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	stopWatching := sync.OnceValue(watchAccesses(s.prefix).stop)
	defer stopWatching()
	reply := func(text string) { _, _ = fmt.Fprintln(conn, text) } // the next read fails too
	reply("")

	decoder := json.NewDecoder(conn)
	var request wheelRequest
	if decoder.Decode(&request) != nil {
		return
	}
	var result wheelResult
	source := s.scanSource(request.Source)
	if source == nil {
		reply("")
		_ = decoder.Decode(&result) // the wheel is not stored
		reply("")
		return
	}
	key := s.wheelKey(ctx, request, source)
	if wheel := s.restore(ctx, key, request); wheel != "" {
		reply(wheel)
		return
	}
	stopWatchingSource := sync.OnceValue(watchAccesses(source.top).stop)
	defer stopWatchingSource()
	reply("")

	if decoder.Decode(&result) != nil {
		return
	}
	defer reply("")
	o := observations{
		lookups:       parseLookups(result.Lookups),
		modules:       result.Modules,
		environment:   stopWatching(),
		sourceScripts: source.usedScripts(request.Source, stopWatchingSource()),
	}
	if err := s.add(ctx, key, filepath.Base(result.Wheel), request, o); err != nil {
		s.log.printf("later builds cannot reuse %s: %v", result.Wheel, err)
	}
}

// restore copies a matching wheel to the request's directory. It returns the wheel's name, or "".
func (s *wheelServer) restore(ctx context.Context, key string, request wheelRequest) string {
	if s.noCache || request.NoCache {
		return ""
	}
	var tools envspec.ToolVariables
	matches := func(r wheelRecord) bool {
		if r.Values != s.digestVariables(r, request) || !s.matchesEnvironment(r, request.Path) || !s.matchesNode(ctx, r) {
			return false
		}
		if len(r.ToolVariables.Conflicts(s.jobVariables, lookupEnv(s.env, envspec.IgnoredVariablesEnv))) > 0 {
			return false
		}
		s.useVariables(s.recordedVariables(r, request), r.HasUnobservedReads)
		tools = r.ToolVariables
		return true
	}
	wheel := s.storeFor(request).restore(key, matches, request.Directory)
	if wheel == "" {
		return ""
	}
	s.log.printf("reusing %s from an earlier build", wheel)
	s.useToolVariables(tools)
	return wheel
}

// add stores a wheel that an installer has built.
func (s *wheelServer) add(ctx context.Context, key, wheel string, request wheelRequest, o observations) error {
	record, err := s.newRecord(request, o)
	record.Wheel = wheel
	// The environment depends on the variables even if the wheel cannot be stored.
	s.recordVariables(&record, request, o)
	s.useVariables(s.recordedVariables(record, request), record.HasUnobservedReads)
	if err != nil {
		return err
	}
	if err := s.recordNode(ctx, &record, request, o); err != nil {
		return err
	}
	store := s.storeFor(request)
	if store == s.privateStore {
		s.log.printf("only this node can reuse %s, because the setup script can have computed a setting from a secret", wheel)
		if err := os.MkdirAll(store.node, 0o700); err != nil {
			return err
		}
	}
	return store.add(key, record, filepath.Join(request.Directory, wheel))
}
