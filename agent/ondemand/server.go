package ondemand

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"llmos/proto/util/backoff"
	"llmos/proto/util/ctxtime"
)

// This file is the FUSE server.

// Subcommand is the hidden llmos command that runs Main.
const Subcommand = "checkpoint-mount"

const (
	// The descriptors that the server inherits. Descriptor 5 holds the lock until the server exits.
	deviceFD, statusFD = 3, 4
	readyMessage       = "ready"

	// agentTimeout is how long a read waits for an agent that is restarting. A running agent limits its
	// own retries.
	agentTimeout = 15 * time.Minute
	// failureDelay lets the agent end the task before the task sees an error. A script could mistake the
	// error for a missing checkpoint, and train from the beginning.
	failureDelay      = 5 * time.Second
	killCheckInterval = 100 * time.Millisecond
	cacheTimeout      = 24 * time.Hour // the files never change
)

// Main serves the mount of the task directory args[0] until the agent unmounts it, and returns the exit code.
func Main(args []string) int {
	// During a host shutdown, the task still needs its directory for the last save.
	signal.Ignore(syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP)
	if len(args) != 1 {
		fmt.Fprintln(os.Stderr, "only the agent runs this command")
		return 2
	}
	status := os.NewFile(statusFD, "status")
	server, err := newServer(Mount{TaskDir: args[0]})
	if err != nil {
		fmt.Fprint(status, err)
		return 1
	}
	fmt.Fprint(status, readyMessage)
	status.Close()
	server.Serve()
	return 0
}

func newServer(m Mount) (*fuse.Server, error) {
	spec, err := m.Load()
	if err != nil {
		return nil, err
	}
	timeout := cacheTimeout
	options := &fs.Options{EntryTimeout: &timeout, AttrTimeout: &timeout, NegativeTimeout: &timeout, NullPermissions: true}
	options.MountOptions = fuse.MountOptions{MaxWrite: MaxReadBytes}
	root := &rootNode{mount: m, spec: spec, agent: newAgentClient(m)}
	return fuse.NewServer(fs.NewNodeFS(root, options), "/dev/fd/"+strconv.Itoa(deviceFD), &options.MountOptions)
}

// rootNode has a directory for each layer.
type rootNode struct {
	dirNode
	mount Mount
	spec  *Spec
	agent agentClient
}

// OnAdd builds the whole tree. The layers share each file's node, and therefore its page cache.
func (r *rootNode) OnAdd(ctx context.Context) {
	lastInode := uint64(fuse.FUSE_ROOT_ID)
	newInode := func(node fs.InodeEmbedder, kind uint32) *fs.Inode {
		lastInode++
		return r.NewPersistentInode(ctx, node, fs.StableAttr{Mode: kind, Ino: lastInode})
	}
	for i, f := range r.spec.Files {
		file := newInode(&fileNode{root: r, index: i}, fuse.S_IFREG)
		for _, layer := range r.spec.Layers {
			dir := r.EmbeddedInode()
			for name := range strings.SplitSeq(path.Dir(path.Join(layer.Name, layer.Prefix, f.Path)), "/") {
				if dir.GetChild(name) == nil {
					dir.AddChild(name, newInode(&dirNode{}, fuse.S_IFDIR), false)
				}
				dir = dir.GetChild(name)
			}
			dir.AddChild(path.Base(f.Path), file, false)
		}
	}
}

// dirNode is a directory. The task sees the attributes of the overlay's upper directory instead.
type dirNode struct{ fs.Inode }

func (*dirNode) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode = 0o755
	out.Nlink = 1
	return 0
}

type fileNode struct {
	fs.Inode
	root  *rootNode
	index int // position in Spec.Files
}

func (n *fileNode) file() *File { return &n.root.spec.Files[n.index] }

func (n *fileNode) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	f := n.file()
	modified := time.Unix(0, f.Modified)
	out.Mode = uint32(f.Mode.Perm())
	out.Size = uint64(f.Size)
	out.Nlink = 1
	out.Owner = fuse.Owner{Uid: uint32(n.root.spec.UID), Gid: uint32(n.root.spec.GID)}
	out.SetTimes(&modified, &modified, &modified)
	return 0
}

func (n *fileNode) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_KEEP_CACHE, 0
}

func (n *fileNode) Read(request context.Context, _ fs.FileHandle, dst []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	dst = dst[:min(int64(len(dst)), max(n.file().Size-offset, 0))]
	if len(dst) == 0 {
		return fuse.ReadResultData(nil), 0
	}
	ctx, cancel := untilCallerIsKilled(request)
	defer cancel()
	err := n.readWithRetry(ctx, dst, offset)
	if err == nil {
		return fuse.ReadResultData(dst), 0
	}
	if ctx.Err() != nil {
		return nil, syscall.EINTR
	}
	// If the agent has answered, it has already recorded the cause.
	_ = n.root.mount.RecordFailure(Failure{Reason: fmt.Sprintf("cannot read the restored file %s: %v", n.file().Path, err)})
	_ = ctxtime.Sleep(ctx, failureDelay)
	return nil, syscall.EIO
}

func (n *fileNode) readWithRetry(ctx context.Context, dst []byte, offset int64) error {
	retry := backoff.New(10*time.Millisecond, time.Second)
	for waited := time.Duration(0); waited < agentTimeout; {
		err := n.root.agent.read(ctx, n.index, offset, dst)
		if _, isFinal := errors.AsType[agentError](err); err == nil || isFinal {
			return err
		}
		if _, err := os.Stat(n.root.mount.path(lockName)); errors.Is(err, os.ErrNotExist) {
			os.Exit(0) // the agent has unmounted the file system, or the data directory is gone
		}
		delay := retry.Next()
		if err := ctxtime.Sleep(ctx, delay); err != nil {
			return err
		}
		waited += delay
	}
	return fmt.Errorf("the agent did not respond for %s", agentTimeout)
}

// untilCallerIsKilled returns a context that ends when the process that made a request is being killed.
// The kernel cannot end that process before the request is answered. Other signals also interrupt the
// request, but must not fail a read from a regular file.
func untilCallerIsKilled(request context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(context.Background())
	caller, found := fuse.FromContext(request)
	if !found {
		return ctx, cancel
	}
	pid := caller.Pid
	interrupted := request.Done()
	go func() {
		select {
		case <-ctx.Done():
			return
		case <-interrupted:
		}
		for !hasPendingKill(pid) && ctxtime.Sleep(ctx, killCheckInterval) == nil {
		}
		cancel()
	}()
	return ctx, cancel
}

// hasPendingKill reports whether a thread has received a fatal signal.
func hasPendingKill(tid uint32) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", tid))
	_, rest, found := strings.Cut(string(status), "\nSigPnd:")
	if err != nil || !found {
		return false
	}
	var pending uint64
	_, _ = fmt.Sscanf(rest, "%x", &pending)
	return pending&(1<<(syscall.SIGKILL-1)) != 0
}
