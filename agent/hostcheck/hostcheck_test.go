package hostcheck

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/txtar"

	pb "llmos/proto/llmos/v1"
)

var rewrite = flag.Bool("rewrite", false, "update the recorded hosts' reports in testdata")

// loadRecordedHost unpacks the recorded host testdata/NAME.txtar into a directory. The archive's
// `calls` file holds the facts that do not come from file contents: file owners, disk sizes and
// users.
func loadRecordedHost(t *testing.T, name string, change ...string) Host {
	t.Helper()
	archive, err := txtar.ParseFile(filepath.Join("testdata", name+".txtar"))
	if err != nil {
		t.Fatal(err)
	}
	h := Host{Root: t.TempDir(), Clock: func() ClockState { return ClockUnknown }, Dial: func(_ context.Context, addr string) error {
		if strings.HasPrefix(addr, "10.0.0.1:") {
			return nil
		}
		return errors.New("connection refused")
	}}
	calls := ""
	for _, f := range archive.Files {
		if f.Name == "calls" {
			calls = string(f.Data)
			continue
		}
		writeHostFile(t, h, f.Name, string(f.Data))
	}
	for i := 0; i+1 < len(change); i += 2 { // change holds pairs of a path and its new text; the text "-" deletes matching files.
		if change[i+1] != "-" {
			writeHostFile(t, h, change[i], change[i+1])
			continue
		}
		found := h.glob(change[i])
		if len(found) == 0 {
			t.Fatalf("recorded host %s has no file that matches %s", name, change[i])
		}
		for _, f := range found {
			if err := os.RemoveAll(h.rootedPath(f)); err != nil {
				t.Fatal(err)
			}
		}
	}
	h.SMI = func(context.Context) []byte { return []byte(h.readText("nvidia-smi.xml")) }
	h.ProbeNVIDIA = func(context.Context) ([]*pb.Device, error) {
		return []*pb.Device{{NvlinkDomain: h.readText("nvlink-domain")}}, nil
	}
	stubHostLookups(t, &h, calls)
	return h
}

func writeHostFile(t *testing.T, h Host, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(h.rootedPath(path)), 0o755), os.WriteFile(h.rootedPath(path), []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

// stubHostLookups makes the host's lookup functions return the facts in the `calls` file.
func stubHostLookups(t *testing.T, h *Host, calls string) {
	t.Helper()
	files, users, disks := map[string]FilePermissions{}, map[string]User{}, map[string][2]int64{}
	for line := range strings.Lines(calls) {
		f := strings.Fields(line)
		var err error
		switch f[0] {
		case "clock":
			h.Clock = func() ClockState {
				return map[string]ClockState{"kept": ClockSynchronized, "free": ClockUnsynchronized}[f[1]]
			}
		case "no-namespaces":
			h.NoNamespaces = true
		case "landlock":
			_, err = fmt.Sscan(f[1], &h.Landlock)
		case "file":
			v := FilePermissions{Exists: true, Mode: fs.ModeSocket | 0o666}
			if f[2] != "socket" {
				_, err = fmt.Sscanf(f[2], "%o", &v.Mode)
			}
			_, err2 := fmt.Sscan(f[3]+" "+f[4], &v.UID, &v.GID)
			files[f[1]], err = v, errors.Join(err, err2)
		case "disk":
			var d [2]int64
			_, err = fmt.Sscan(f[2]+" "+f[3], &d[0], &d[1])
			disks[f[1]] = d
		case "me", "user":
			u := User{Name: f[1]}
			_, err = fmt.Sscan(f[2], &u.UID)
			for _, g := range f[3:] {
				n := 0
				_, err2 := fmt.Sscan(g, &n)
				u.Groups, err = append(u.Groups, n), errors.Join(err, err2)
			}
			users[f[1]] = u
			if f[0] == "me" {
				h.CurrentUser = u
			}
		default:
			t.Fatalf("the recorded host's calls file has the unknown line %q", line)
		}
		if err != nil {
			t.Fatalf("parsing the line %q of the recorded host's calls file failed: %v", line, err)
		}
	}
	h.Stat = func(path string) FilePermissions { return files[path] }
	h.Disk = func(path string) (int64, int64) { return disks[path][0], disks[path][1] }
	h.LookupUser = func(name string) (User, bool) { u, ok := users[name]; return u, ok }
}

// defaultAgentSettings returns the default agent settings, with user as the task user.
func defaultAgentSettings(user string) AgentSettings {
	return AgentSettings{DataDir: "/var/lib/llmos/agent", Listen: ":7301", PortMin: 20000, PortMax: 29999, User: user}
}

// TestRecordedHostReportsMatchGoldenFiles checks each recorded host's full report and whether the
// host is ready for jobs. To update the golden files, run `go test ./agent/hostcheck -rewrite`.
func TestRecordedHostReportsMatchGoldenFiles(t *testing.T) {
	laptop := defaultAgentSettings("")
	laptop.DataDir = "/home/ann/.local/share/llmos/agent"
	for _, c := range []struct {
		host  string
		s     AgentSettings
		ready bool
	}{{"h100", defaultAgentSettings("train"), true}, {"neglected", defaultAgentSettings("train"), false}, {"amd", defaultAgentSettings("train"), false}, {"laptop", laptop, true}} {
		list := Evaluate(c.s, loadRecordedHost(t, c.host).CollectFacts(context.Background(), c.s))
		if IsReady(list) != c.ready {
			t.Errorf("IsReady() for host %s = %t, want %t", c.host, !c.ready, c.ready)
		}
		golden := filepath.Join("testdata", c.host+".golden")
		got := formatFindings(list, 100, false)
		if *rewrite {
			rewriteGoldenAndGuide(t, golden, got)
		}
		want, err := os.ReadFile(golden)
		if err != nil || got != string(want) {
			t.Errorf("the report for host %s differs from its golden file (error %v)\ngot:\n%s\nwant (update with go test ./agent/hostcheck -rewrite):\n%s",
				c.host, err, got, want)
		}
	}
}

const manualPagePath = "../../docs/reference/nodes.md"

// rewriteGoldenAndGuide rewrites a golden file, and replaces the copy of its old text in the guide.
func rewriteGoldenAndGuide(t *testing.T, golden, text string) {
	t.Helper()
	page, err := os.ReadFile(manualPagePath)
	old, errOld := os.ReadFile(golden)
	if errOld == nil && len(old) > 0 {
		err = errors.Join(err, os.WriteFile(manualPagePath, []byte(strings.Replace(string(page), string(old), text, 1)), 0o644))
	}
	if err := errors.Join(err, os.WriteFile(golden, []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

func TestHostCheckExampleInDocsMatchesGoldenFile(t *testing.T) {
	page, err := os.ReadFile(manualPagePath)
	if err != nil {
		t.Fatal(err)
	}
	printed, err := os.ReadFile(filepath.Join("testdata", "h100.golden"))
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(page), "\n```text\n"+string(printed)+"```\n") {
		t.Errorf("%s lacks the report for host h100, want it to contain:\n%s", manualPagePath, printed)
	}
}

// formatFindingsOfCheck returns the findings of the named check, each as its severity and message.
func formatFindingsOfCheck(list []Finding, name string) (out []string) {
	for _, f := range list {
		if f.Name == name {
			out = append(out, string(f.Severity)+" "+f.Message)
		}
		if f.Severity != OK && f.Remedy == "" {
			out = append(out, f.Name+" has no remedy")
		}
	}
	return out
}

// TestEachHostMisconfigurationIsReported changes one aspect of a healthy recorded host at a time,
// and checks the resulting finding.
func TestEachHostMisconfigurationIsReported(t *testing.T) {
	const built = "lib/modules/6.8.0-55-generic/modules.dep"
	const module = "updates/dkms/nvidia.ko.zst: kernel/drivers/video/backlight.ko\n"
	noModule := func(more ...string) []string { return append([]string{"proc/driver/nvidia", "-"}, more...) }
	nouveau := noModule()
	for _, bus := range strings.Fields("19 3b 4c 5d 9b bb cb db") {
		nouveau = append(nouveau, "sys/bus/pci/devices/0000:"+bus+":00.0/uevent", "DRIVER=nouveau\nPCI_CLASS=30200\nPCI_ID=10DE:2330\n")
	}
	for _, c := range []struct {
		name   string
		change []string
		want   string
	}{
		{"driver", noModule(), "fault found 8 GPUs from NVIDIA, but no driver is installed for them"},
		{"driver", noModule(built, module), "fault the NVIDIA driver is installed for 8 GPUs, but is not loaded"},
		{"driver", noModule(built, module, "sys/firmware/efi/efivars/SecureBoot-8be4df61", "\x06\x00\x00\x00\x01"),
			"fault the NVIDIA driver is installed but not loaded; Secure Boot is enabled and rejects modules whose signing key is not enrolled"},
		{"driver", noModule(built, module, "sys/firmware/efi/efivars/SecureBoot-8be4df61", "\x06\x00\x00\x00\x00"), "fault the NVIDIA driver is installed for 8 GPUs, but is not loaded"},
		{"driver", noModule("lib/modules/6.8.0-51-generic/modules.dep", module), "fault the NVIDIA driver is built for kernel 6.8.0-51-generic, but the running kernel is 6.8.0-55-generic"},
		{"driver", nouveau, "fault the nouveau driver, which does not support CUDA, is loaded for 8 GPUs instead of the NVIDIA driver"},
		{"driver", []string{"usr/lib/x86_64-linux-gnu/libcuda.so.550.54.15", ""}, "ok NVIDIA 570.124.06 for 8 GPUs (H100 80GB HBM3)"}, // This library is left over from an older driver.
		{"driver", []string{"usr/lib/x86_64-linux-gnu/lib*", "-", "usr/lib64/libcuda.so.570.133.20", ""},
			"fault the loaded NVIDIA driver is version 570.124.06, but its libraries are version 570.133.20: the libraries were updated after the host booted"},
		{"driver", []string{"usr/lib/x86_64-linux-gnu/lib*", "-"}, "ok NVIDIA 570.124.06 for 8 GPUs (H100 80GB HBM3)"}, // The libraries are installed elsewhere.
		{"driver", []string{"usr/lib/x86_64-linux-gnu/lib*", "-", "nvidia-smi.xml", ""}, "fault NVIDIA driver 570.124.06 is loaded, but libcuda and libnvidia-ml are not installed"},
		{"driver", []string{"nvidia-smi.xml", "<l><gpu><product_name>NVIDIA L40S</product_name></gpu><gpu><product_name>NVIDIA L40S</product_name></gpu><gpu><product_name>Tesla T4</product_name></gpu></l>"},
			"ok NVIDIA 570.124.06 for 8 GPUs (L40S and Tesla T4)"},
		{"device files", []string{"dev/nvidia-uvm", "-"}, "warning /dev/nvidia-uvm, which CUDA requires, is missing"},
		{"device files", []string{"dev/nvidia7", "-"}, "warning /dev has only 7 device files for 8 GPUs"},
		{"fabric manager", []string{"proc/2214", "-"}, "fault the host has 4 NVSwitches, but the fabric manager is not running, so CUDA fails with error 802 (system not yet initialized)"},
		{"fabric manager", []string{"sys/bus/pci/devices/0000:0*", "-", "nvidia-smi.xml", `<l><gpu><fabric><state>In Progress</state></fabric></gpu></l>`},
			"fault 1 GPU has not joined the NVLink fabric, so CUDA fails with error 802 (system not yet initialized)"},
		{"GPU state", []string{"nvidia-smi.xml", "Unable to determine the device handle"}, "warning nvidia-smi failed or did not respond, so GPU memory errors and modes were not checked"},
		{"GPU state", []string{"nvidia-smi.xml", "<nvidia_smi_log></nvidia_smi_log>"}, "fault the PCI bus has 8 GPUs, but the driver detects none"},
		{"GPU memory", []string{"nvidia-smi.xml", `<l><gpu><remapped_rows><remapped_row_failure>Yes</remapped_row_failure></remapped_rows></gpu>` +
			`<gpu><ecc_errors><volatile><dram_uncorrectable>2</dram_uncorrectable></volatile></ecc_errors></gpu></l>`},
			"warning GPU 0 has no spare rows left to remap failed memory\nwarning GPU 1 has had uncorrectable ECC errors since the driver was loaded"},
		{"MIG", []string{"nvidia-smi.xml", `<l><gpu><mig_mode><current_mig>Enabled</current_mig></mig_mode></gpu>` +
			`<gpu><mig_mode><current_mig>Enabled</current_mig></mig_mode><mig_devices><mig_device><index>0</index></mig_device></mig_devices></gpu></l>`},
			"ok GPU 1 is partitioned; each MIG slice is a separate device\nwarning GPU 0 is unusable: MIG mode is enabled, but there are no MIG slices"},
		{"compute mode", []string{"nvidia-smi.xml", `<l><gpu><compute_mode>Exclusive_Process</compute_mode></gpu></l>`}, "warning GPU 0 is in exclusive or prohibited compute mode, so tasks can share a GPU only through MPS"},
		{"InfiniBand", []string{"sys/class/infiniband/*/ports/1/state", "-"}, "warning found 8 adapters but no active port, so ranks communicate over TCP"},
		{"containers", []string{"etc/cdi/nvidia.yaml", "-"}, "warning the container runtime has neither a CDI specification for the GPUs nor the NVIDIA runtime, so jobs with an image cannot use GPUs on this host"},
		{"containers", []string{"etc/cdi/nvidia.yaml", "-", "etc/docker/daemon.json", `{"runtimes": {"nvidia": {"path": "nvidia-container-runtime"}}}`}, "ok a container runtime is listening at /run/docker.sock, and supports GPUs through the NVIDIA runtime"},
		{"cgroups", []string{"sys/fs/cgroup/cgroup.controllers", "cpu io pids"}, "warning task limits are not enforced for memory, because the cgroup controller is not available"},
		{"cgroups", []string{"sys/fs/cgroup/cgroup.type", "domain", "sys/fs/cgroup/cgroup.procs", "1"}, "warning task limits are not enforced for cpu, memory and pids, because the cgroup controllers are not available"},
		{"locked memory", []string{"proc/self/limits", "Max locked memory  8388608  unlimited  bytes"}, "warning the locked memory limit is 8 MiB, so NCCL over InfiniBand fails with \"cannot allocate memory\""},
		{"GPUDirect", []string{"proc/driver/nvidia/version", "NVRM version: NVIDIA UNIX x86_64 Kernel Module  570.124.06  Tue"},
			"warning nvidia-peermem is not loaded, so GPU traffic to other hosts is copied through host memory"},
		{"persistence", []string{"nvidia-smi.xml", `<l><gpu><persistence_mode>Disabled</persistence_mode></gpu></l>`}, "warning persistence mode is off, so a job waits several seconds for an idle GPU to initialize"},
		{"shared memory", []string{"proc/self/mountinfo", "29 30 0:26 / /dev/shm rw - tmpfs tmpfs rw,size=65536k\n"}, "warning /dev/shm has only 64 MiB; PyTorch data loaders fail with a bus error when it is full"},
		{"/tmp", []string{"proc/self/mountinfo", "31 30 0:27 / /tmp rw,nosuid,noexec - tmpfs tmpfs rw\n"}, "warning /tmp is mounted noexec, so installers and compilers that run programs from /tmp fail"},
		{"data folder", []string{"proc/self/mountinfo", "31 30 0:27 / /var rw,noexec - ext4 /dev/sda2 rw\n"}, "ok /var/lib/llmos/agent, with 2980 GiB free\n" +
			"warning /var/lib/llmos/agent is on a file system that is mounted noexec, so tasks cannot load the code that Triton and PyTorch compile"},
		{"open files", []string{"proc/self/limits", "Max open files 1024 4096 files"}, "warning the open file limit is 4096, which is too low for data loaders and servers"},
		{"task ports", []string{"proc/net/tcp", " 0: 0100007F:5BA0 00000000:0000 0A\n 1: 0100007F:5BA1 0100007F:0016 01\n"}, "warning 23456 in the task port range 20000-29999 is in use; a task that is assigned such a port fails"},
		{"port 7301", []string{"proc/net/tcp6", " 0: 00000000000000000000000000000000:1C85 0:0 0A\n"}, "warning the port is in use, possibly by an agent that is already running on this host"},
		{"task ports", []string{"proc/sys/net/ipv4/ip_local_port_range", "1024 65535"}, "warning the task port range 20000-29999 overlaps the kernel's ephemeral port range (1024-65535)"},
	} {
		s := defaultAgentSettings("train")
		got := strings.Join(formatFindingsOfCheck(Evaluate(s, loadRecordedHost(t, "h100", c.change...).CollectFacts(context.Background(), s)), c.name), "\n")
		if got != c.want {
			t.Errorf("the findings of check %s after the change %q are\n%s, want\n%s", c.name, c.change, got, c.want)
		}
	}
}

// TestApptainerCheckRequiresUserNamespaces checks that Apptainer counts as a container runtime only
// if the kernel allows user namespaces.
func TestApptainerCheckRequiresUserNamespaces(t *testing.T) {
	for count, want := range map[string]string{"63000": "ok no Docker or Podman is running; images run with /usr/bin/apptainer",
		"0": "warning unprivileged user namespaces are disabled, so /usr/bin/apptainer cannot run images"} {
		s := AgentSettings{NoDevices: true}
		h := loadRecordedHost(t, "laptop", "usr/bin/apptainer", "", "proc/sys/user/max_user_namespaces", count+"\n")
		if got := strings.Join(formatFindingsOfCheck(Evaluate(s, h.CollectFacts(context.Background(), s)), "containers"), "\n"); got != want {
			t.Errorf("the containers findings with %s user namespaces are %q, want %q", count, got, want)
		}
	}
}

func TestHostCheckFindingsDependOnAgentSettings(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(s *AgentSettings)
		calls  string
		want   string
	}{
		{"configuration", func(s *AgentSettings) { s.ConfigError, s.ConfigHint = "no such folder", "make it" }, "", "fault no such folder"},
		{"devices", func(s *AgentSettings) { s.NoDevices = true }, "", "ok not checked, because --devices specifies the devices"},
		{"Landlock", func(*AgentSettings) {}, "landlock 1\nno-namespaces\nfile / 0755 0 0", "warning on kernel 6.8.0-55-generic, tasks of one Unix user can signal and trace each other, and can access each other's files through /proc"},
		{"Landlock", func(*AgentSettings) {}, "landlock 0", "warning on kernel 6.8.0-55-generic, PID namespaces isolate the tasks of different jobs, but all tasks can connect to each other's abstract Unix sockets"},
		{"Landlock", func(*AgentSettings) {}, "landlock 4\nno-namespaces", "warning on kernel 6.8.0-55-generic, tasks of one Unix user can signal each other, and all tasks can connect to each other's abstract Unix sockets"},
		{"Landlock", func(s *AgentSettings) { s.NoLandlock = true }, "", "warning the sandbox is disabled, so tasks of one Unix user are not isolated from each other"},
		{"Landlock", func(*AgentSettings) {}, "landlock 6", "ok isolates the tasks of different jobs, even under one Unix user"},
		{"queue isolation", func(*AgentSettings) {}, "me ann 1001 1001", "warning isolated queues cannot use this host, because the agent does not run as root"},
		{"data folder", func(*AgentSettings) {}, "file / 0755 0 0\ndisk / 21000000000 98000000000", "warning /var/lib/llmos/agent has only 19 GiB free of 91 GiB"},
		{"server", func(s *AgentSettings) { s.Join = []string{"10.0.0.1:7300", "10.0.0.2:7300"} }, "", "ok 1 server in --join is reachable\nfault 10.0.0.2:7300 is unreachable"},
		{"user", func(s *AgentSettings) { s.User = "" }, "", "warning tasks that do not specify a user run as root"},
		{"containers", func(s *AgentSettings) { s.RuntimeSocket = "/run/other.sock" }, "",
			"warning /run/other.sock is not a socket, so this host has no container runtime"},
		{"device files", func(*AgentSettings) {}, "me ann 1001 1001", "fault /dev/nvidia-uvm, which CUDA requires, is missing"},
		{"data folder", func(s *AgentSettings) { s.DataDir = "/root/llmos" }, "file / 0755 0 0\nfile /root 0700 0 0", "fault tasks run as user train, which has no permission to traverse /root to reach /root/llmos"},
		{"data folder", func(*AgentSettings) {}, "me ann 1001 1001\nfile / 0755 0 0\nfile /var 0755 0 0", "fault cannot create /var/lib/llmos/agent: this user has no permission to write to /var"},
		{"data folder", func(*AgentSettings) {}, "file / 0755 0 0\ndisk / 1000000 9000000000", "fault /var/lib/llmos/agent has only 976 KiB free"},
	} {
		h, s := loadRecordedHost(t, "h100"), defaultAgentSettings("train")
		if c.name == "device files" {
			h = loadRecordedHost(t, "h100", "dev/nvidia-uvm", "-")
		}
		c.change(&s)
		if c.calls != "" {
			stubHostLookups(t, &h, "me root 0 0\nuser train 1000 1000\n"+c.calls)
		}
		if got := strings.Join(formatFindingsOfCheck(Evaluate(s, h.CollectFacts(context.Background(), s)), c.name), "\n"); got != c.want {
			t.Errorf("the findings of check %s are %q, want %q", c.name, got, c.want)
		}
	}
}

func TestHostCheckModifiesNoFiles(t *testing.T) {
	h := loadRecordedHost(t, "h100")
	files := func() (out []string) {
		err := filepath.WalkDir(h.Root, func(path string, d fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			info, err := d.Info()
			out = append(out, fmt.Sprint(path, info.Mode(), info.ModTime()))
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	before := files()
	h.CollectFacts(context.Background(), defaultAgentSettings("train"))
	if !slices.Equal(before, files()) {
		t.Error("CollectFacts() created, changed or removed files, want the host unchanged")
	}
}

func TestSmallRootDiskBesideLargeLocalDiskIsReported(t *testing.T) {
	for fsType, wantWarning := range map[string]bool{"xfs": true, "nfs4": false} {
		h := loadRecordedHost(t, "h100", "proc/self/mountinfo", "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 9:0 / /raid rw - "+fsType+" /dev/md0 rw\n")
		h.Disk = func(path string) (free, all int64) {
			if path == "/raid" {
				return 7 << 40, 7 << 40
			}
			return 80 << 30, 100 << 30
		}
		s := defaultAgentSettings("train")
		got := strings.Join(formatFindingsOfCheck(Evaluate(s, h.CollectFacts(t.Context(), s)), "data folder"), "\n")
		if strings.Contains(got, "is on the root disk") != wantWarning {
			t.Errorf("with a large %s disk, the findings are %q, want a warning about the root disk: %v", fsType, got, wantWarning)
		}
	}
}
