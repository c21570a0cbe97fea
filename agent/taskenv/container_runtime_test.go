package taskenv

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"llmos/agent/exec/docker"
)

// fakeRuntime is a fake container runtime with CDI support. It runs each container's command as a
// host process, with the container's environment and list of device files. A real runtime cannot
// pass a GPU into a container on a host without GPUs.
type fakeRuntime struct {
	socket string
	cdi    map[string][]string // device files, by CDI device name

	mu   sync.Mutex
	made map[string]*fakeContainer
}

type fakeContainer struct {
	config docker.ContainerConfig
	output chan net.Conn // holds the attached connection
	ended  chan struct{}
	code   int
}

func startFakeRuntime(t *testing.T, gpus []hostGPU) *fakeRuntime {
	t.Helper()
	dir := t.TempDir()
	e := &fakeRuntime{socket: filepath.Join(dir, "sock"), cdi: map[string][]string{}, made: map[string]*fakeContainer{}}
	var devices []string
	for _, g := range gpus {
		e.cdi["nvidia.com/gpu="+g.ID] = []string{g.File}
		devices = append(devices, fmt.Sprintf(`{"name": %q, "containerEdits": {"deviceNodes": [{"path": %q}]}}`, g.ID, g.File))
	}
	mustWriteFile(t, filepath.Join(dir, "cdi", "nvidia.json"), `{"kind": "nvidia.com/gpu", "devices": [`+strings.Join(devices, ", ")+`]}`)
	l, err := net.Listen("unix", e.socket)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	respondWith := func(pattern, text string) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) })
	}
	respondWith("GET /version", `{"ApiVersion": "1.41", "MinAPIVersion": "1.24", "Components": [{"Name": "Podman Engine"}]}`)
	respondWith("GET /v1.41/info", fmt.Sprintf(`{"CDISpecDirs": [%q]}`, filepath.Join(dir, "cdi")))
	respondWith("GET /v1.41/images/{name}/json", `{"Id": "image", "Config": {"Env": ["PATH=/opt/bin:/bin"]}}`)
	respondWith("GET /v1.41/containers/json", `[]`)
	respondWith("DELETE /v1.41/containers/{id}", ``)
	mux.HandleFunc("POST /v1.41/containers/create", e.handleCreate)
	mux.HandleFunc("GET /v1.41/containers/{id}/json", e.handleInspect)
	mux.HandleFunc("POST /v1.41/containers/{id}/attach", e.handleAttach)
	mux.HandleFunc("POST /v1.41/containers/{id}/start", e.handleStart)
	mux.HandleFunc("POST /v1.41/libpod/containers/{id}/wait", e.handleWait)
	server := &http.Server{Handler: mux}
	go func() { _ = server.Serve(l) }()
	t.Cleanup(func() { server.Close() })
	return e
}

func (e *fakeRuntime) containerForRequest(r *http.Request) *fakeContainer {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.made[r.PathValue("id")]
}

func (e *fakeRuntime) handleCreate(w http.ResponseWriter, r *http.Request) {
	p, name := &fakeContainer{output: make(chan net.Conn, 1), ended: make(chan struct{})}, r.URL.Query().Get("name")
	if err := json.NewDecoder(r.Body).Decode(&p.config); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.made[name] != nil {
		w.WriteHeader(http.StatusConflict)
		return
	}
	e.made[name] = p
	fmt.Fprintf(w, `{"Id": %q}`, name)
}

func (e *fakeRuntime) handleInspect(w http.ResponseWriter, r *http.Request) {
	running := true
	select {
	case <-e.containerForRequest(r).ended:
		running = false
	default:
	}
	fmt.Fprintf(w, `{"Id": %q, "State": {"Running": %t}}`, r.PathValue("id"), running)
}

func (e *fakeRuntime) handleAttach(w http.ResponseWriter, r *http.Request) {
	conn, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		return
	}
	e.containerForRequest(r).output <- conn // Store the connection first, because the response lets the shim start the container.
	_, _ = io.WriteString(conn, "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
}

// handleStart runs the container's program until it exits. The container that only holds a gang's
// shared namespaces runs nothing in this fake.
func (e *fakeRuntime) handleStart(w http.ResponseWriter, r *http.Request) {
	p := e.containerForRequest(r)
	var output net.Conn
	select {
	case output = <-p.output:
	default:
		return
	}
	inside := []string{}
	for _, d := range p.config.HostConfig.Devices {
		inside = append(inside, d.PathInContainer)
	}
	for _, request := range p.config.HostConfig.DeviceRequests {
		for _, id := range request.DeviceIDs {
			inside = append(inside, e.cdi[id]...)
		}
	}
	var m hostDescription
	err := json.Unmarshal([]byte(p.config.Cmd[2]), &m)
	m.Inside = inside
	told, merr := json.Marshal(m)
	if err != nil || merr != nil {
		http.Error(w, "the command is not the test's", http.StatusBadRequest)
		return
	}
	go func() {
		defer close(p.ended)
		defer output.Close()
		cmd := exec.Command(p.config.Cmd[0], p.config.Cmd[1], string(told))
		cmd.Env = p.config.Env
		said, err := cmd.CombinedOutput()
		if err != nil {
			p.code = 1
		}
		frame := binary.BigEndian.AppendUint32([]byte{1, 0, 0, 0}, uint32(len(said)))
		_, _ = io.Copy(output, bytes.NewReader(append(frame, said...)))
	}()
}

func (e *fakeRuntime) handleWait(w http.ResponseWriter, r *http.Request) {
	p := e.containerForRequest(r)
	<-p.ended
	fmt.Fprint(w, p.code)
}
