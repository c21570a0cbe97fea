package envbuild

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// writeFiles creates files from pairs of a name and a content in a new directory.
func writeFiles(t *testing.T, pairs ...string) (tempDir string) {
	t.Helper()
	dir := t.TempDir()
	for i := 0; i < len(pairs); i += 2 {
		file := filepath.Join(dir, pairs[i])
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(pairs[i+1]), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestInstallersGetEachOthersSettings(t *testing.T) {
	const conf = "[global]\nindex-url = https://mirror/simple#x\ntimeout = 60.5\n[install]\nfind-links =\n    /a\n    /b\n[freeze]\nuser = true\n"
	for _, c := range []struct {
		name, env, want string
		files           []string
	}{
		{"variables", "PIP_CONSTRAINT=c.txt PIP_PRE=1 PIP_NO_INDEX=true PIP_CACHE_DIR=/c UV_CACHE_DIR=/c", "[UV_CONSTRAINT=c.txt UV_PRERELEASE=allow] [--no-index] [] false", nil},
		{"a setting that is off", "PIP_PRE=0 PIP_NO_INDEX=false", "[] [] [] false", nil},
		{"a setting that uv lacks", "PIP_ONLY_BINARY=:all:", "[] [] [only-binary] false", nil},
		{"pip.conf", "", "[UV_FIND_LINKS=/a,/b UV_DEFAULT_INDEX=https://mirror/simple#x UV_HTTP_TIMEOUT=60] [] [] false", []string{"etc/pip.conf", conf}},
		{"the job overrides pip.conf", "PIP_FIND_LINKS=/c PIP_DEFAULT_TIMEOUT=5 UV_INDEX_URL=https://own", "[PIP_INDEX_URL=https://own UV_FIND_LINKS=/c UV_HTTP_TIMEOUT=5] [] [] true", []string{"etc/pip.conf", conf}},
		{"both are configured", "", "[] [] [] true", []string{"etc/pip.conf", conf, "etc/uv/uv.toml", ""}},
		{"a named index", "UV_INDEX=torch=https://t/?a=b", "[PIP_EXTRA_INDEX_URL=https://t/?a=b] [] [] true", nil},
		{"the project's file", "PIP_CONFIG_FILE=pip.conf", "[SSL_CERT_FILE=/ca.pem] [] [] false", []string{"pip.conf", "\ufeff[global]\r\ncert = /ca.pem\r\n"}},
	} {
		dir := writeFiles(t, c.files...)
		s := readInstallerSettings(strings.Fields(c.env), dir, dir)
		if got := fmt.Sprint(s.mirrored, s.uvFlags, s.pipOnly, s.configuresUV); got != c.want {
			t.Errorf("%s: the installer settings are %s, want %s", c.name, got, c.want)
		}
	}
}
