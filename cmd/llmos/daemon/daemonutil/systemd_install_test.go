package daemonutil

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"llmos/proto/fault"
	"llmos/transport/datadir"
)

// fakeDaemonEnvVar is the environment variable that makes the test binary act as a server or an
// agent. The binary prints its arguments, then becomes ready or fails.
const fakeDaemonEnvVar = "LLMOS_TEST_UNIT"

func TestMain(m *testing.M) {
	switch os.Getenv(fakeDaemonEnvVar) {
	case "joins":
		stop := make(chan os.Signal, 1)
		signal.Notify(stop, syscall.SIGINT)
		fmt.Println(strings.Join(os.Args[1:], " "))
		notifySystemd(os.Getenv(NotifySocketEnvVar), "READY=1")
		<-stop
		os.Exit(0)
	case "fails":
		fmt.Println("the token is unknown")
		os.Exit(2)
	}
	os.Exit(m.Run())
}

func TestInstallWritesAndEnablesSystemdUnit(t *testing.T) {
	for _, c := range []struct {
		name, what, folder, start string
		packaged, booted          bool
		asked, unit, said         string // expected systemctl calls, unit file line and user output
	}{
		{name: "with a package", what: "agent", folder: "/var/lib/llmos/agent", start: "joins", packaged: true, booted: true,
			asked: "show --property=SubState --value llmos-agent.service; is-enabled --quiet llmos-agent.service; daemon-reload; enable --now llmos-agent.service", said: "agent --data-dir /var/lib/llmos/agent --join=h:7300"},
		{name: "without one", what: "server", folder: "/srv/our llmos/100%", start: "joins", booted: true,
			asked: "show --property=SubState --value llmos-server.service; is-enabled --quiet llmos-server.service; daemon-reload; enable --now llmos-server.service",
			unit:  ` server --data-dir "/srv/our llmos/100%%"` + "\n", said: "journalctl -u llmos-server"},
		{name: "a start that fails", what: "agent", folder: "/var/lib/llmos/agent", start: "fails", booted: true,
			asked: "show --property=SubState --value llmos-agent.service", said: "the token is unknown\n! the first start of the agent failed with exit code 2, so the systemd unit was not installed"},
		{name: "no systemd", what: "agent", start: "joins", said: "this host does not run systemd"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv(fakeDaemonEnvVar, c.start)
			root, said, asked := t.TempDir(), &bytes.Buffer{}, []string{}
			for path, there := range map[string]bool{"/run/systemd/system": c.booted, packagedUnitDir + "/llmos-" + c.what + ".service": c.packaged} {
				if there {
					if err := os.MkdirAll(filepath.Join(root, path), 0o755); err != nil {
						t.Fatal(err)
					}
				}
			}
			s := &SystemdService{Kind: c.what, Executable: os.Args[0], Args: []string{"--join=h:7300"}, DataDir: c.folder, Out: said, Root: root,
				Systemctl: func(_ context.Context, args ...string) (string, error) {
					asked = append(asked, strings.Join(args, " "))
					return "dead", nil
				}}
			if err := s.Install(t.Context()); err != nil {
				fmt.Fprintln(said, "!", err)
			}
			if got := strings.Join(asked, "; "); got != c.asked {
				t.Errorf("the installation ran the systemctl commands %q, want %q", got, c.asked)
			}
			if !strings.Contains(said.String(), c.said) {
				t.Errorf("the installation printed %q, want it to contain %q", said, c.said)
			}
			unit, _ := os.ReadFile(filepath.Join(root+localUnitDir, s.unitName()))
			if (len(unit) > 0) != (c.unit != "") || !strings.Contains(string(unit), c.unit) {
				t.Errorf("the unit file is %q, want it to contain %q", unit, c.unit)
			}
		})
	}
}

func TestUninstallDeletesOnlyLocalUnitFile(t *testing.T) {
	const unit = "llmos-agent.service"
	for _, c := range []struct {
		name, unitDir, wantCalls string
		disableFails, wantKept   bool
	}{
		{name: "local unit", unitDir: localUnitDir, wantCalls: "disable --now " + unit + "; daemon-reload"},
		{name: "packaged unit", unitDir: packagedUnitDir, wantCalls: "disable --now " + unit, wantKept: true},
		{name: "systemctl fails", unitDir: localUnitDir, wantCalls: "disable --now " + unit, disableFails: true, wantKept: true},
		{name: "not installed", unitDir: "/elsewhere", wantKept: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			path := filepath.Join(root, c.unitDir, unit)
			if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, nil, 0o644)); err != nil {
				t.Fatal(err)
			}
			var calls []string
			s := &SystemdService{Kind: "agent", Out: &bytes.Buffer{}, Root: root, Systemctl: func(_ context.Context, args ...string) (string, error) {
				calls = append(calls, strings.Join(args, " "))
				if c.disableFails {
					return "", errors.New("systemctl failed")
				}
				return "", nil
			}}
			if err := s.Uninstall(t.Context()); (err != nil) != c.disableFails {
				t.Errorf("Uninstall() returned %v, want an error: %v", err, c.disableFails)
			}
			if got := strings.Join(calls, "; "); got != c.wantCalls {
				t.Errorf("systemctl calls = %q, want %q", got, c.wantCalls)
			}
			if _, err := os.Stat(path); (err == nil) != c.wantKept {
				t.Errorf("stat of the unit file = %v, want the file kept: %v", err, c.wantKept)
			}
		})
	}
}

func TestInstallRestartsRunningUnitOnlyForNewSettings(t *testing.T) {
	for _, c := range []struct {
		name, start, changes, managed string
		emptyDir                      bool
		wantCalls, wantOutput         string
	}{
		{name: "same flags", start: "fails", wantCalls: "show is-enabled daemon-reload enable", wantOutput: "llmos-agent.service is running"},
		{name: "new flags", start: "joins", changes: "user=train", wantCalls: "show stop is-enabled daemon-reload enable", wantOutput: " --user=train --save\n"},
		{name: "invalid flags", start: "fails", changes: "user=train", wantCalls: "show stop start",
			wantOutput: "the agent did not start with the new flags, so llmos-agent.service was restarted with its previous settings"},
		{name: "managed settings", start: "fails", changes: "user=train", managed: "/etc/llmos/agent.yaml",
			wantOutput: "the unit would ignore these flags, because it reads its settings from /etc/llmos/agent.yaml: user=train; nothing was changed"},
		{name: "another data directory", start: "fails", emptyDir: true, wantCalls: "show", wantOutput: "is already running, and does not use the data directory"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Setenv(fakeDaemonEnvVar, c.start)
			s, calls := newRunningService(t)
			s.Changes, s.ManagedSettings = c.changes, c.managed
			if c.emptyDir {
				s.DataDir = t.TempDir()
			}
			if err := s.Install(t.Context()); err != nil {
				fmt.Fprintln(s.Out, fault.From(err).Fault.Message)
			}
			if got := strings.Join(*calls, " "); got != c.wantCalls {
				t.Errorf("systemctl calls = %q, want %q", got, c.wantCalls)
			}
			if got := fmt.Sprint(s.Out); !strings.Contains(got, c.wantOutput) {
				t.Errorf("the installation printed %q, want it to contain %q", got, c.wantOutput)
			}
		})
	}
}

func TestInstalledAgentWaitsForItsMounts(t *testing.T) {
	s, _ := newRunningService(t)
	s.Mounts = []string{"/srv/shared", "/mnt/100% of $data"}
	if err := s.Install(t.Context()); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		filepath.Join(s.Root+localUnitDir, s.unitName()): "\nAfter=network-online.target remote-fs.target nss-user-lookup.target\n",
		s.dropInPath(): "[Unit]\nRequiresMountsFor=" + s.DataDir + "\nRequiresMountsFor=/srv/shared\nRequiresMountsFor=\"/mnt/100%% of $data\"\n",
	} {
		if got, err := os.ReadFile(path); err != nil || !strings.Contains(string(got), want) {
			t.Errorf("%s = %q, %v, want it to contain %q", path, got, err, want)
		}
	}
	if err := s.Uninstall(t.Context()); err != nil {
		t.Fatal(err)
	}
	if left, err := os.ReadDir(s.Root + localUnitDir); err != nil || len(left) > 0 {
		t.Errorf("files after Uninstall = %v, %v, want none", left, err)
	}
}

// newRunningService returns an agent whose unit is active, and the systemctl commands that ran.
func newRunningService(t *testing.T) (*SystemdService, *[]string) {
	var calls []string
	s := &SystemdService{Kind: "agent", Executable: os.Args[0], Args: []string{"--user=train"}, DataDir: t.TempDir(), Out: &bytes.Buffer{}, Root: t.TempDir(),
		Systemctl: func(_ context.Context, args ...string) (string, error) {
			calls = append(calls, args[0])
			return "running", nil
		}}
	err := errors.Join(os.MkdirAll(s.Root+"/run/systemd/system", 0o755), os.WriteFile(filepath.Join(s.DataDir, datadir.IdentityFile), []byte(`{"cluster_id": "c-1"}`), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return s, &calls
}

func TestAgentInstallAndUninstallIncludeLeaveUnit(t *testing.T) {
	t.Setenv(fakeDaemonEnvVar, "joins")
	root := t.TempDir()
	if err := os.MkdirAll(root+"/run/systemd/system", 0o755); err != nil {
		t.Fatal(err)
	}
	s := &SystemdService{Kind: "agent", Executable: os.Args[0], DataDir: "/srv/agent", Out: &bytes.Buffer{}, Root: root,
		Systemctl: func(_ context.Context, args ...string) (string, error) {
			return "dead", nil
		}}
	if err := s.Install(t.Context()); err != nil {
		t.Fatal(err)
	}
	path, want := filepath.Join(root+localUnitDir, leaveUnitName), os.Args[0]+" agent leave --data-dir /srv/agent "
	if unit, _ := os.ReadFile(path); !strings.Contains(string(unit), want) {
		t.Errorf("the unit file is %q, want it to contain %q", unit, want)
	}
	if err := s.Uninstall(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(path); err == nil {
		t.Errorf("%s still exists after Uninstall(), want it deleted", leaveUnitName)
	}
}

func TestInstallLeavesUnitThatWaitsForLeader(t *testing.T) {
	t.Setenv(fakeDaemonEnvVar, "fails")
	s, _ := newRunningService(t)
	var last string
	s.Systemctl = func(_ context.Context, args ...string) (string, error) {
		last = strings.Join(args, " ")
		return "start", nil
	}
	if err := s.Install(t.Context()); err != nil || last != "enable llmos-agent.service" {
		t.Errorf("Install() = %v after systemctl %s, want success after an enable that does not wait", err, last)
	}
}

func TestFailedStartRestoresUnitFiles(t *testing.T) {
	t.Setenv(fakeDaemonEnvVar, "joins")
	s, _ := newRunningService(t)
	s.ConfigPath = filepath.Join(t.TempDir(), "agent.yaml")
	unit := filepath.Join(s.Root+localUnitDir, s.unitName())
	if err := errors.Join(os.MkdirAll(filepath.Dir(unit), 0o755), os.WriteFile(unit, []byte("previous"), 0o644)); err != nil {
		t.Fatal(err)
	}
	var calls []string
	s.Systemctl = func(_ context.Context, args ...string) (string, error) {
		calls = append(calls, args[0])
		if args[0] == "enable" || args[0] == "is-enabled" {
			return "", errors.New("failed")
		}
		return "dead", nil
	}
	err := s.Install(t.Context())
	if got, want := strings.Join(calls, " "), "show is-enabled daemon-reload enable stop disable daemon-reload"; err == nil || got != want {
		t.Errorf("Install() = %v after the systemctl calls %q, want an error after %q", err, got, want)
	}
	if text, _ := os.ReadFile(unit); string(text) != "previous" {
		t.Errorf("the unit file is %q, want the previous file", text)
	}
	for _, path := range []string{s.dropInPath(), s.Root + "/etc/llmos/agent.yaml", filepath.Join(s.Root+localUnitDir, leaveUnitName)} {
		if _, err := os.Lstat(path); err == nil {
			t.Errorf("%s exists after the failed installation, want it removed", path)
		}
	}
}

func TestInstallLinksNamedSettingsFile(t *testing.T) {
	t.Setenv(fakeDaemonEnvVar, "joins")
	s, calls := newRunningService(t)
	first, second := filepath.Join(s.Root, "first.yaml"), filepath.Join(s.Root, "second.yaml")
	if err := errors.Join(os.WriteFile(first, nil, 0o644), os.WriteFile(second, nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		config                string
		wantRestart, wantFail bool
	}{{config: first, wantRestart: true}, {config: first}, {config: second, wantFail: true}} {
		s.ConfigPath, *calls = step.config, nil
		err := s.Install(t.Context())
		target, _ := os.Readlink(s.Root + "/etc/llmos/agent.yaml")
		if (err != nil) != step.wantFail || slices.Contains(*calls, "stop") != step.wantRestart || target != first {
			t.Errorf("Install() for %+v = %v, with the systemctl calls %q and a link to %q, want a link to %s", step, err, *calls, target, first)
		}
	}
}

func TestServerUnitCanUseItsPaths(t *testing.T) {
	s := &SystemdService{Kind: "server", DataDir: "/usr/local/llmos", Writable: []string{"/srv/backups", "/etc/my audit.log"}}
	if got, want := s.formatDropIn(), "[Service]\nReadWritePaths=-/usr/local/llmos\nReadWritePaths=\"-/etc/my audit.log\"\n"; !strings.HasSuffix(got, want) {
		t.Errorf("formatDropIn() = %q, want the suffix %q", got, want)
	}
	for path, wantErr := range map[string]bool{"/tmp/new/server": true, "/var/tmp": true, "/tmpfs/server": false, "/var/lib/llmos": false} {
		if err := CheckServerUnitPath("--data-dir", path); (err != nil) != wantErr {
			t.Errorf("CheckServerUnitPath(%q) = %v, want an error: %v", path, err, wantErr)
		}
	}
}
