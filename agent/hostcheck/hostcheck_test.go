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
)

var rewrite = flag.Bool("rewrite", false, "write what is said of the recorded hosts into testdata")

// record lays a recorded host out in a folder. Its file `calls` has what files do not tell: owners, disks, users.
func record(t *testing.T, name string, change ...string) Host {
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
		write(t, h, f.Name, string(f.Data))
	}
	for i := 0; i+1 < len(change); i += 2 { // what is otherwise than recorded: a file and its text; - removes those that match
		if change[i+1] != "-" {
			write(t, h, change[i], change[i+1])
			continue
		}
		found := h.glob(change[i])
		if len(found) == 0 {
			t.Fatalf("%s: %s matches nothing", name, change[i])
		}
		for _, f := range found {
			if err := os.RemoveAll(h.rootedPath(f)); err != nil {
				t.Fatal(err)
			}
		}
	}
	h.SMI = func(context.Context) []byte { return []byte(h.readText("nvidia-smi.xml")) }
	answer(t, &h, calls)
	return h
}

func write(t *testing.T, h Host, path, text string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(h.rootedPath(path)), 0o755), os.WriteFile(h.rootedPath(path), []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

// answer has the host answer as its file `calls` says.
func answer(t *testing.T, h *Host, calls string) {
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
			t.Fatalf("calls: %s", line)
		}
		if err != nil {
			t.Fatalf("calls: %s: %v", line, err)
		}
	}
	h.Stat = func(path string) FilePermissions { return files[path] }
	h.Disk = func(path string) (int64, int64) { return disks[path][0], disks[path][1] }
	h.LookupUser = func(name string) (User, bool) { u, ok := users[name]; return u, ok }
}

// settings are those of an agent without flags, but for the user of tasks.
func settings(user string) AgentSettings {
	return AgentSettings{DataDir: "/var/lib/llmos/agent", Listen: ":7301", PortMin: 20000, PortMax: 29999, User: user}
}

// TestRecordedHosts holds what is said of whole hosts, and whether a job could run there.
func TestRecordedHosts(t *testing.T) {
	laptop := settings("")
	laptop.DataDir = "/home/ann/.local/share/llmos/agent"
	for _, c := range []struct {
		host  string
		s     AgentSettings
		ready bool
	}{{"h100", settings("train"), true}, {"neglected", settings("train"), false}, {"amd", settings("train"), false}, {"laptop", laptop, true}} {
		list := Evaluate(c.s, record(t, c.host).CollectFacts(context.Background(), c.s))
		if IsReady(list) != c.ready {
			t.Errorf("%s: ready is %t", c.host, !c.ready)
		}
		golden := filepath.Join("testdata", c.host+".golden")
		got := formatFindings(list, 100, false)
		if *rewrite {
			replace(t, golden, got)
		}
		want, err := os.ReadFile(golden)
		if err != nil || got != string(want) {
			t.Errorf("%s: %v\n%s\nwant (go test ./agent/hostcheck -rewrite, and look at it)\n%s", c.host, err, got, want)
		}
	}
}

const guide = "../../docs/admin/nodes.md"

// replace writes a golden file, and puts its text in place of the old one in the guide.
func replace(t *testing.T, golden, text string) {
	t.Helper()
	page, err := os.ReadFile(guide)
	old, errOld := os.ReadFile(golden)
	if errOld == nil && len(old) > 0 {
		err = errors.Join(err, os.WriteFile(guide, []byte(strings.Replace(string(page), string(old), text, 1)), 0o644))
	}
	if err := errors.Join(err, os.WriteFile(golden, []byte(text), 0o644)); err != nil {
		t.Fatal(err)
	}
}

// TestGuideShowsWhatIsPrinted holds the guide's page to the recorded hosts.
func TestGuideShowsWhatIsPrinted(t *testing.T) {
	page, err := os.ReadFile(guide)
	if err != nil {
		t.Fatal(err)
	}
	for _, host := range []string{"h100", "neglected"} {
		printed, err := os.ReadFile(filepath.Join("testdata", host+".golden"))
		if err != nil || !strings.Contains(string(page), "\n```text\n"+string(printed)+"```\n") {
			t.Errorf("the page does not show what is said of the host %s (%v):\n%s", host, err, printed)
		}
	}
}

// said gives what is said below a name, worst last.
func said(list []Finding, name string) (out []string) {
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

// TestWhatGoesWrong changes one thing of a good host at a time.
func TestWhatGoesWrong(t *testing.T) {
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
		{"driver", noModule(), "fault 8 GPUs of NVIDIA and no driver for them"},
		{"driver", noModule(built, module), "fault NVIDIA's driver is installed for 8 GPUs and not loaded"},
		{"driver", noModule(built, module, "sys/firmware/efi/efivars/SecureBoot-8be4df61", "\x06\x00\x00\x00\x01"),
			"fault NVIDIA's driver is installed and not loaded; Secure Boot is on, and refuses modules whose key it does not know"},
		{"driver", noModule(built, module, "sys/firmware/efi/efivars/SecureBoot-8be4df61", "\x06\x00\x00\x00\x00"), "fault NVIDIA's driver is installed for 8 GPUs and not loaded"},
		{"driver", noModule("lib/modules/6.8.0-51-generic/modules.dep", module), "fault NVIDIA's driver is built for kernel 6.8.0-51-generic, and 6.8.0-55-generic runs"},
		{"driver", nouveau, "fault nouveau drives 8 GPUs in place of NVIDIA's driver, and knows no CUDA"},
		{"driver", []string{"usr/lib/x86_64-linux-gnu/libcuda.so.550.54.15", ""}, "ok NVIDIA 570.124.06 for 8 GPUs (H100 80GB HBM3)"}, // left over
		{"driver", []string{"usr/lib/x86_64-linux-gnu/lib*", "-", "usr/lib64/libcuda.so.570.133.20", ""},
			"fault the kernel runs NVIDIA's driver 570.124.06, and its libraries are of 570.133.20: they were updated since the host started"},
		{"driver", []string{"usr/lib/x86_64-linux-gnu/lib*", "-"}, "ok NVIDIA 570.124.06 for 8 GPUs (H100 80GB HBM3)"}, // they are somewhere else
		{"driver", []string{"usr/lib/x86_64-linux-gnu/lib*", "-", "nvidia-smi.xml", ""}, "fault the kernel runs NVIDIA's driver 570.124.06, and libcuda and libnvidia-ml are not installed"},
		{"driver", []string{"nvidia-smi.xml", "<l><gpu><product_name>NVIDIA L40S</product_name></gpu><gpu><product_name>NVIDIA L40S</product_name></gpu><gpu><product_name>Tesla T4</product_name></gpu></l>"},
			"ok NVIDIA 570.124.06 for 8 GPUs (L40S and Tesla T4)"},
		{"device files", []string{"dev/nvidia-uvm", "-"}, "warning /dev/nvidia-uvm is missing, and CUDA does not start without it"},
		{"device files", []string{"dev/nvidia7", "-"}, "warning 7 files of 8 GPUs in /dev"},
		{"fabric manager", []string{"proc/2214", "-"}, "fault the host has 4 NVSwitches and no fabric manager runs: CUDA ends with error 802, system not yet initialized"},
		{"fabric manager", []string{"sys/bus/pci/devices/0000:0*", "-", "nvidia-smi.xml", `<l><gpu><fabric><state>In Progress</state></fabric></gpu></l>`},
			"fault 1 GPU has not joined the NVLink fabric: CUDA ends with error 802, system not yet initialized"},
		{"GPU state", []string{"nvidia-smi.xml", "Unable to determine the device handle"}, "warning nvidia-smi does not answer, so the GPUs' memory errors and modes are not known"},
		{"GPU state", []string{"nvidia-smi.xml", "<nvidia_smi_log></nvidia_smi_log>"}, "fault the driver sees none of the 8 GPUs on the PCI bus"},
		{"GPU memory", []string{"nvidia-smi.xml", `<l><gpu><remapped_rows><remapped_row_failure>Yes</remapped_row_failure></remapped_rows></gpu>` +
			`<gpu><ecc_errors><volatile><dram_uncorrectable>2</dram_uncorrectable></volatile></ecc_errors></gpu></l>`},
			"warning GPU 0 has no spare rows left for memory that failed\nwarning GPU 1 has had memory errors that could not be corrected since the driver was loaded"},
		{"MIG", []string{"nvidia-smi.xml", `<l><gpu><mig_mode><current_mig>Enabled</current_mig></mig_mode></gpu>` +
			`<gpu><mig_mode><current_mig>Enabled</current_mig></mig_mode><mig_devices><mig_device><index>0</index></mig_device></mig_devices></gpu></l>`},
			"ok GPU 1 is divided; the slices are devices of their own\nwarning GPU 0 is in MIG mode without slices, so nobody can use what is there"},
		{"compute mode", []string{"nvidia-smi.xml", `<l><gpu><compute_mode>Exclusive_Process</compute_mode></gpu></l>`}, "warning GPU 0 serves one process at a time or none: tasks have parts of a GPU through MPS alone"},
		{"InfiniBand", []string{"sys/class/infiniband/*/ports/1/state", "-"}, "warning 8 adapters and no port that is active, so ranks speak over TCP"},
		{"containers", []string{"etc/cdi/nvidia.yaml", "-"}, "warning the engine knows neither a CDI file of the GPUs nor NVIDIA's runtime, so jobs with an image get no GPU here"},
		{"containers", []string{"etc/cdi/nvidia.yaml", "-", "etc/docker/daemon.json", `{"runtimes": {"nvidia": {"path": "nvidia-container-runtime"}}}`}, "ok an engine listens at /run/docker.sock, and knows the GPUs by NVIDIA's runtime"},
		{"cgroups", []string{"sys/fs/cgroup/cgroup.controllers", "cpu io pids"}, "warning tasks are not held by memory: the kernel does not hand it down"},
		{"cgroups", []string{"sys/fs/cgroup/cgroup.type", "domain", "sys/fs/cgroup/cgroup.procs", "1"}, "warning tasks are not held by cpu, memory and pids: the kernel does not hand them down"},
		{"locked memory", []string{"proc/self/limits", "Max locked memory  8388608  unlimited  bytes"}, "warning a process started here may lock 8 MiB, and NCCL fails over InfiniBand: cannot allocate memory"},
		{"GPUDirect", []string{"proc/driver/nvidia/version", "NVRM version: NVIDIA UNIX x86_64 Kernel Module  570.124.06  Tue"},
			"warning nvidia-peermem is not loaded, so what GPUs send to other hosts goes by way of the host's memory"},
		{"persistence", []string{"nvidia-smi.xml", `<l><gpu><persistence_mode>Disabled</persistence_mode></gpu></l>`}, "warning the driver lets go of GPUs that nobody uses, and the next job waits for them for seconds"},
		{"shared memory", []string{"proc/self/mountinfo", "29 30 0:26 / /dev/shm rw - tmpfs tmpfs rw,size=65536k\n"}, "warning /dev/shm has 64 MiB: PyTorch's loaders end with a bus error when it is full"},
		{"/tmp", []string{"proc/self/mountinfo", "31 30 0:27 / /tmp rw,nosuid,noexec - tmpfs tmpfs rw\n"}, "warning it is mounted noexec: installers and compilers that unpack themselves there fail"},
		{"data folder", []string{"proc/self/mountinfo", "31 30 0:27 / /var rw,noexec - ext4 /dev/sda2 rw\n"}, "ok /var/lib/llmos/agent, with 2980 GiB free\n" +
			"warning /var/lib/llmos/agent lies on a file system without programs (noexec), where tasks cannot load what Triton and PyTorch compile"},
		{"open files", []string{"proc/self/limits", "Max open files 1024 4096 files"}, "warning a process started here may open 4096 at most, and loaders and servers need more"},
		{"task ports", []string{"proc/net/tcp", " 0: 0100007F:5BA0 00000000:0000 0A\n 1: 0100007F:5BA1 0100007F:0016 01\n"}, "warning 23456 of 20000-29999 is in use, and a task that is given one fails"},
		{"port 7301", []string{"proc/net/tcp6", " 0: 00000000000000000000000000000000:1C85 0:0 0A\n"}, "warning somebody listens there: this host's agent, if it runs already"},
		{"task ports", []string{"proc/sys/net/ipv4/ip_local_port_range", "1024 65535"}, "warning the kernel takes ports of 20000-29999 for connections to other hosts (1024-65535)"},
	} {
		s := settings("train")
		got := strings.Join(said(Evaluate(s, record(t, "h100", c.change...).CollectFacts(context.Background(), s)), c.name), "\n")
		if got != c.want {
			t.Errorf("%s after %q:\n got %s\nwant %s", c.name, c.change, got, c.want)
		}
	}
}

// TestSettings judges one host for agents that would run in other ways.
// TestApptainer: it stands in for an engine where users have namespaces.
func TestApptainer(t *testing.T) {
	for count, want := range map[string]string{"63000": "ok no engine listens, and /usr/bin/apptainer runs images",
		"0": "warning the kernel gives users no namespaces of their own, so /usr/bin/apptainer runs no images"} {
		s := AgentSettings{NoDevices: true}
		h := record(t, "laptop", "usr/bin/apptainer", "", "proc/sys/user/max_user_namespaces", count+"\n")
		if got := strings.Join(said(Evaluate(s, h.CollectFacts(context.Background(), s)), "containers"), "\n"); got != want {
			t.Errorf("%s namespaces: %s, want %s", count, got, want)
		}
	}
}

func TestSettings(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(s *AgentSettings)
		calls  string
		want   string
	}{
		{"configuration", func(s *AgentSettings) { s.ConfigError, s.ConfigHint = "no such folder", "make it" }, "", "fault no such folder"},
		{"devices", func(s *AgentSettings) { s.NoDevices = true }, "", "ok not looked at, for the agent is told by --devices what there is"},
		{"Landlock", func(*AgentSettings) {}, "landlock 1\nfile / 0755 0 0", "warning on kernel 6.8.0-55-generic, tasks of one Unix user can signal and trace each other, and can access each other's files through /proc"},
		{"Landlock", func(*AgentSettings) {}, "landlock 4", "warning on kernel 6.8.0-55-generic, tasks of one Unix user can signal each other, and all tasks can connect to each other's abstract Unix sockets"},
		{"Landlock", func(s *AgentSettings) { s.NoLandlock = true }, "", "warning the sandbox is disabled, so tasks of one Unix user are not isolated from each other"},
		{"Landlock", func(*AgentSettings) {}, "landlock 6", "ok isolates the tasks of different jobs, even under one Unix user"},
		{"queue isolation", func(*AgentSettings) {}, "me ann 1001 1001", "warning isolated queues cannot use this host, because the agent does not run as root"},
		{"data folder", func(*AgentSettings) {}, "file / 0755 0 0\ndisk / 21000000000 98000000000", "warning /var/lib/llmos/agent has 19 GiB free of 91 GiB"},
		{"server", func(s *AgentSettings) { s.Join = []string{"10.0.0.1:7300", "10.0.0.2:7300"} }, "", "ok 1 server of --join answers\nfault 10.0.0.2:7300 does not answer"},
		{"user", func(s *AgentSettings) { s.User = "" }, "", "warning tasks that name no user run as root"},
		{"containers", func(s *AgentSettings) { s.RuntimeSocket = "/run/other.sock" }, "", "warning /run/other.sock is no socket, so jobs with an image run on other hosts"},
		{"device files", func(*AgentSettings) {}, "me ann 1001 1001", "fault /dev/nvidia-uvm is missing, and CUDA does not start without it"},
		{"data folder", func(s *AgentSettings) { s.DataDir = "/root/llmos" }, "file / 0755 0 0\nfile /root 0700 0 0", "fault tasks run as train, who cannot pass through /root to /root/llmos"},
		{"data folder", func(*AgentSettings) {}, "me ann 1001 1001\nfile / 0755 0 0\nfile /var 0755 0 0", "fault /var/lib/llmos/agent cannot be made: /var does not let this user write"},
		{"data folder", func(*AgentSettings) {}, "file / 0755 0 0\ndisk / 1000000 9000000000", "fault /var/lib/llmos/agent has 976 KiB free"},
	} {
		h, s := record(t, "h100"), settings("train")
		if c.name == "device files" {
			h = record(t, "h100", "dev/nvidia-uvm", "-")
		}
		c.change(&s)
		if c.calls != "" {
			answer(t, &h, "me root 0 0\nuser train 1000 1000\n"+c.calls)
		}
		if got := strings.Join(said(Evaluate(s, h.CollectFacts(context.Background(), s)), c.name), "\n"); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// TestReadingChangesNothing looks at a host's files before and after.
func TestReadingChangesNothing(t *testing.T) {
	h := record(t, "h100")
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
	h.CollectFacts(context.Background(), settings("train"))
	if !slices.Equal(before, files()) {
		t.Error("files were made, changed or removed")
	}
}
