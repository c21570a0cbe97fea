package exec

import (
	"bytes"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"

	"pgregory.net/rapid"
)

// randomChunkReader is a reader that returns text in reads of randomly drawn lengths.
type randomChunkReader struct {
	text []byte
	cut  func() int
}

func (p *randomChunkReader) Read(b []byte) (int, error) {
	if len(p.text) == 0 {
		return 0, io.EOF
	}
	n := copy(b, p.text[:min(len(p.text), p.cut())])
	p.text = p.text[n:]
	return n, nil
}

// smallBufferReader reads into a small buffer and checks that nothing is written past the buffer's
// end.
type smallBufferReader struct {
	from io.Reader
	room int
}

func (p *smallBufferReader) Read(b []byte) (int, error) {
	buf := bytes.Repeat([]byte{'#'}, p.room+4)
	n, err := p.from.Read(buf[:min(p.room, len(b))])
	if string(buf[p.room:]) != "####" {
		panic("written behind the room")
	}
	return copy(b, buf[:n]), err
}

// TestRedactionHandlesSecretsSplitAcrossReads compares streaming redaction with a search of the
// whole text. The text consists of parts of the secrets, so that partial and overlapping matches are common.
func TestRedactionHandlesSecretsSplitAcrossReads(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		letters := rapid.SampledFrom([]byte("ab"))
		secret := rapid.SliceOfN(letters, minRedactedBytes, 2*minRedactedBytes)
		values := rapid.SliceOfNDistinct(secret, 1, 3, func(b []byte) string { return string(b) }).Draw(r, "values")
		var o loadedSecrets
		for _, v := range values {
			o.redactions = append(o.redactions, redaction{v, []byte("[" + strings.ToUpper(string(v)) + "]")})
		}
		var text []byte
		for range rapid.IntRange(0, 12).Draw(r, "pieces") {
			value := rapid.SampledFrom(values).Draw(r, "value")
			cut := rapid.IntRange(0, len(value)).Draw(r, "split")
			other := bytes.Repeat([]byte("c"), rapid.IntRange(0, 200).Draw(r, "gap"))
			text = append(text, rapid.SampledFrom([][]byte{value, value[:cut], value[cut:], other}).Draw(r, "piece")...)
		}
		readSizes := rapid.IntRange(1, rapid.SampledFrom([]int{12, 500}).Draw(r, "longest read"))
		veiled := sortRedactions(o).redactReader(&randomChunkReader{bytes.Clone(text), func() int { return readSizes.Draw(r, "cut") }})
		got, err := io.ReadAll(&smallBufferReader{veiled, readSizes.Draw(r, "room")})
		if err != nil {
			r.Fatal(err)
		}
		var messages []string
		for _, h := range sortRedactions(o).redactions {
			messages = append(messages, string(h.value))
		}
		want := regexp.MustCompile(strings.Join(messages, "|")).ReplaceAllStringFunc(string(text), func(v string) string { return "[" + strings.ToUpper(v) + "]" })
		if string(got) != want {
			r.Fatalf("%q without %q: %q, want %q", text, messages, got, want)
		}
	})
}

func TestEachLineOfSecretIsRedacted(t *testing.T) {
	const value = "set -a\r\nTRACKER_KEY=0123456789\r\nBUCKET_KEY=abcdefghij\r\n"
	var secrets loadedSecrets
	secrets.addRedaction("ENV", []byte(value))
	log := "+ set -a\n+ TRACKER_KEY=0123456789\n+ BUCKET_KEY=abcdefghij\n" + value
	got, err := io.ReadAll(sortRedactions(secrets).redactReader(iotest.OneByteReader(strings.NewReader(log))))
	if want := "+ set -a\n+ [secret ENV]\n+ [secret ENV]\n[secret ENV]\r\n"; err != nil || string(got) != want {
		t.Errorf("redactReader() returned %q, %v; want %q", got, err, want)
	}
}

// TestTaskSecretsAreStoredThenRemoved follows a task's secrets through their lifecycle.
// Secrets that an earlier start of the same task left behind must be removed too.
func TestTaskSecretsAreStoredThenRemoved(t *testing.T) {
	memory := t.TempDir()
	values := []Secret{{Name: "TOKEN", Value: []byte("hf_0123456789\n"), Env: true, Redact: true}, {Name: "KEY", Value: []byte("-----BEGIN\nKEY\n"), Redact: true}, {Name: "PIN", Value: []byte("1234"), Env: true, Redact: true}, {Name: "SHOWN", Value: []byte("a value that is shown")}}
	if _, err := WriteSecrets(memory, "n-1", "a-1.e1.r0", values[:1]); err != nil {
		t.Fatal(err)
	}
	g, err := WriteSecrets(memory, "n-1", "a-1.e1.r0", values)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := WriteSecrets(memory, "n-1", "a-1.e1.r1", values); err != nil {
		t.Fatal(err)
	}
	if dirs, _ := os.ReadDir(memory); len(dirs) != 2 {
		t.Errorf("the secrets root has %d directories, want 1 for each of 2 tasks", len(dirs))
	}
	info, err := os.Stat(filepath.Join(g.Dir, "TOKEN"))
	if err != nil || info.Mode() != 0o400 || len(g.Paths()) != 5 || !g.Contains(g.Paths()[0]) || g.Contains(g.Dir) {
		t.Errorf("Stat(TOKEN) = %v, %v and Paths() = %v; want mode 0400 and 5 paths that Contains() accepts", info, err, g.Paths())
	}
	o, err := g.load()
	if err != nil || strings.Join(o.env, " ") != "PIN=1234 TOKEN=hf_0123456789\n" {
		t.Errorf("load() returned the environment %q, %v; want PIN and TOKEN with their values", o.env, err)
	}
	message, err := io.ReadAll(o.redactReader(iotest.OneByteReader(strings.NewReader("using hf_0123456789, 1234, a value that is shown\n-----BEGIN\nKEY"))))
	if err != nil || string(message) != "using [secret TOKEN], 1234, a value that is shown\n[secret KEY]" {
		t.Errorf("redactReader() returned %q, %v; want only TOKEN and KEY replaced by placeholders", message, err)
	}
	RemoveUnusedSecrets(memory, "n-1", func(task string) bool { return task == "a-1.e1.r0" })
	RemoveUnusedSecrets(memory, "n-2", func(string) bool { return false })
	if dirs, _ := os.ReadDir(memory); len(dirs) != 1 {
		t.Errorf("the secrets root has %d directories after one was removed, want 1", len(dirs))
	}
	g.Remove()
	if _, err := g.load(); err == nil {
		t.Error("load() succeeded after the secrets were removed, want an error")
	}
	if _, err := WriteSecrets(memory, "n-1", "a-1.e1.r0", []Secret{{Name: "../x", Value: []byte("x")}}); err == nil {
		t.Error("WriteSecrets() accepted the name ../x, want an error")
	}
	if _, err := EnsureSecretsRoot("/proc", "", "/nowhere"); err == nil {
		t.Error("EnsureSecretsRoot(/proc) succeeded, want an error because /proc is not a tmpfs")
	}
}
