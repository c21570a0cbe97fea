package daemonutil

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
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
			asked: "is-active --quiet llmos-agent.service; daemon-reload; enable --now llmos-agent.service", said: "agent --data-dir /var/lib/llmos/agent --join=h:7300"},
		{name: "without one", what: "server", folder: "/srv/our llmos/100%", start: "joins", booted: true,
			asked: "is-active --quiet llmos-server.service; daemon-reload; enable --now llmos-server.service",
			unit:  ` server --data-dir "/srv/our llmos/100%%"` + "\n", said: "journalctl -u llmos-server"},
		{name: "a start that fails", what: "agent", folder: "/var/lib/llmos/agent", start: "fails", booted: true,
			asked: "is-active --quiet llmos-agent.service", said: "the token is unknown\n! the first start of the agent failed with exit code 2, so the systemd unit was not installed"},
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
				Systemctl: func(_ context.Context, args ...string) error {
					asked = append(asked, strings.Join(args, " "))
					if args[0] == "is-active" {
						return errors.New("inactive")
					}
					return nil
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
			s := &SystemdService{Kind: "agent", Out: &bytes.Buffer{}, Root: root, Systemctl: func(_ context.Context, args ...string) error {
				calls = append(calls, strings.Join(args, " "))
				if c.disableFails {
					return errors.New("systemctl failed")
				}
				return nil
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
		{name: "same flags", start: "fails", wantCalls: "is-active daemon-reload enable", wantOutput: "llmos-agent.service is running"},
		{name: "new flags", start: "joins", changes: "user=train", wantCalls: "is-active stop daemon-reload enable", wantOutput: " --user=train --save\n"},
		{name: "invalid flags", start: "fails", changes: "user=train", wantCalls: "is-active stop start",
			wantOutput: "the agent did not start with the new flags, so llmos-agent.service was restarted with its previous settings"},
		{name: "managed settings", start: "fails", changes: "user=train", managed: "/etc/llmos/agent.yaml", wantCalls: "is-active",
			wantOutput: "llmos-agent.service is already running, and these flags differ from /etc/llmos/agent.yaml: user=train; nothing was changed"},
		{name: "another data directory", start: "fails", emptyDir: true, wantCalls: "is-active", wantOutput: "is already running, and does not use the data directory"},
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
		Systemctl: func(_ context.Context, args ...string) error { calls = append(calls, args[0]); return nil }}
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
		Systemctl: func(_ context.Context, args ...string) error {
			if args[0] == "is-active" {
				return errors.New("inactive")
			}
			return nil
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
