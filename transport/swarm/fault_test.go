package swarm_test

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"llmos/proto/fault"
	pb "llmos/proto/llmos/v1"
	"llmos/test/harness/wait"
	"llmos/transport/chunk"
	"llmos/transport/swarm"
)

const chunkKind = 1 // the frame kind of a chunk

// recomputeHeaderChecksum recomputes a modified frame header's checksum, as an attacker would.
func recomputeHeaderChecksum(frame []byte) {
	const at = 28
	binary.LittleEndian.PutUint32(frame[at:], crc32.Checksum(frame[:at], crc32.MakeTable(crc32.Castagnoli)))
}

// TestTamperedFramesNeverCorruptContent corrupts frames in transit in several ways. A fetch must
// deliver the complete, correct content or fail.
func TestTamperedFramesNeverCorruptContent(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	var kept [][]byte
	keep := func(frame []byte) { kept = append(kept, append([]byte(nil), frame...)) }
	for name, harm := range map[string]func(n int, frame []byte) ([][]byte, error){
		"bits flip in chunks": func(n int, frame []byte) ([][]byte, error) {
			if n%5 == 2 {
				frame[frameHeaderBytes+n*7919%(len(frame)-frameHeaderBytes)] ^= 1 << (n % 8)
			}
			return [][]byte{frame}, nil
		},
		"bits flip in headers": func(n int, frame []byte) ([][]byte, error) {
			if n%5 == 2 {
				frame[n%frameHeaderBytes] ^= 1 << (n % 8)
			}
			return [][]byte{frame}, nil
		},
		"frames are cut": func(n int, frame []byte) ([][]byte, error) {
			if n%6 == 4 {
				return [][]byte{frame[:len(frame)*(n%3)/3]}, errProxyClosed
			}
			return [][]byte{frame}, nil
		},
		"frames come twice, and old ones again": func(n int, frame []byte) ([][]byte, error) {
			keep(frame)
			return [][]byte{frame, frame, kept[n/2]}, nil
		},
		"frames change places": func(n int, frame []byte) ([][]byte, error) {
			if frame[0] != chunkKind {
				return [][]byte{frame}, nil
			}
			if keep(frame); len(kept) < 4 {
				return nil, nil
			}
			out := [][]byte{kept[3], kept[2], kept[1], kept[0]}
			kept = nil
			return out, nil
		},
		"a chunk is called by the number of another": func(n int, frame []byte) ([][]byte, error) {
			if n%5 == 2 {
				frame[4] ^= 1
				recomputeHeaderChecksum(frame)
			}
			return [][]byte{frame}, nil
		},
	} {
		for mode, key := range map[string][]byte{"encrypted": contentKey, "unencrypted": nil} {
			t.Run(name+"/"+mode, func(t *testing.T) {
				kept = nil
				r := newTestCluster(t)
				r.key = key
				a, b := r.startNode("n-a"), r.startNode("n-b")
				m := a.addContent("w", map[string][]byte{"noise": randomBytes(20<<20, 3)})
				ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
				defer cancel()
				w := &tamperingProxy{tamper: harm}
				if err := b.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), b.id), Sources: []swarm.Source{a.sourceViaProxy(w)}}); err != nil {
					t.Fatal(err)
				}
				b.checkHasContent(m)
			})
		}
	}
}

// TestFetchResumesAfterReceiverRestart stops a receiver halfway through a fetch. After a restart,
// the receiver must fetch only the missing chunks.
func TestFetchResumesAfterReceiverRestart(t *testing.T) {
	if testing.Short() {
		t.Skip("slow test; run make test-all")
	}
	r := newTestCluster(t)
	a, dir := r.startNode("n-a"), t.TempDir()
	const size = 40 << 20
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(size, 4)})
	b := r.startNodeInDir("n-b", dir)
	ctx, cancel := context.WithCancel(context.Background())
	half := &tamperingProxy{tamper: func(n int, frame []byte) ([][]byte, error) {
		if n == 20 {
			cancel()
		}
		return [][]byte{frame}, nil
	}}
	err := b.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), b.id), Sources: []swarm.Source{a.sourceViaProxy(half)}})
	if !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	b.stop()

	b = r.startNodeInDir("n-b", dir)
	c, err := b.store.Open(m.Digest())
	if err != nil {
		t.Fatal(err)
	}
	missing := 0
	for _, gap := range c.MissingChunks() {
		missing += gap.To - gap.From
	}
	_ = c.Close()
	if missing == 0 || missing >= m.NumChunks() {
		t.Fatalf("%d of %d chunks are missing after the interrupted fetch, want some but not all", missing, m.NumChunks())
	}
	rest := &tamperingProxy{tamper: func(_ int, frame []byte) ([][]byte, error) { return [][]byte{frame}, nil }}
	ctx, cancel = context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	if err := b.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), b.id), Sources: []swarm.Source{a.sourceViaProxy(rest)}}); err != nil {
		t.Fatal(err)
	}
	b.checkHasContent(m)
	if got := int(rest.bytes.Load()); got > (missing+1)<<20 {
		t.Errorf("the resumed Fetch() received %d bytes for %d missing chunks, want at most 1 MiB per chunk plus 1 MiB", got, missing)
	}
}

// TestFetchCompletesFromPeersAfterSourceDies stops the original source once a second node has all
// of the content. The remaining nodes must finish by fetching from that node and from each other.
func TestFetchCompletesFromPeersAfterSourceDies(t *testing.T) {
	r := newTestCluster(t)
	a, b, c := r.startNode("n-a"), r.startNode("n-b"), r.startNode("n-c")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(30<<20, 5)})
	if err := b.fetchFrom(m.Digest(), a); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	w := &tamperingProxy{tamper: func(n int, frame []byte) ([][]byte, error) {
		if n == 10 {
			go a.stop()
			return nil, errProxyClosed
		}
		return [][]byte{frame}, nil
	}}
	done := make(chan error, 1)
	go func() {
		done <- c.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), c.id), Sources: []swarm.Source{a.sourceViaProxy(w)}})
	}()
	wait.For(t, "the source to send more than 10 frames", func() bool { return w.frames.Load() > 10 })
	if !c.UpdateSources(m.Digest(), sourcesOf(b), nil) {
		t.Fatal("UpdateSources() = false, want true for a running fetch")
	}
	if err := <-done; err != nil {
		t.Fatal(err)
	}
	c.checkHasContent(m)
}

func TestFetchUsesFallbackSourceWhenFirstFails(t *testing.T) {
	r := newTestCluster(t)
	a, b, c := r.startNode("n-a"), r.startNode("n-b"), r.startNode("n-c")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(3<<20, 5)})
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	if err := c.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), c.id), Sources: sourcesOf(b), Fallback: sourcesOf(a)}); err != nil {
		t.Fatal(err)
	}
	c.checkHasContent(m)
}

// TestSlowSourceDoesNotDelayFetch checks that a fetch does not wait for a stalled source if another
// source has the content.
func TestSlowSourceDoesNotDelayFetch(t *testing.T) {
	r := newTestCluster(t)
	a, b, c := r.startNode("n-a"), r.startNode("n-b"), r.startNode("n-c")
	files := map[string][]byte{"noise": randomBytes(20<<20, 6)}
	m := a.addContent("w", files)
	b.addContent("w", files)
	slow := &tamperingProxy{tamper: func(_ int, frame []byte) ([][]byte, error) { return [][]byte{frame[:100], frame[100:]}, nil },
		pace: func(bytes int) {
			if bytes > 100 {
				time.Sleep(time.Hour) // The test ends first, so the rest of the frame never arrives.
			}
		}}
	ctx, cancel := context.WithTimeout(context.Background(), frameTimeout)
	defer cancel()
	if err := c.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), c.id), Sources: []swarm.Source{a.sourceViaProxy(slow), b.asSource()}}); err != nil {
		t.Fatal(err)
	}
	c.checkHasContent(m)
}

func TestStalledReaderDoesNotBlockOtherReaders(t *testing.T) {
	r := newTestCluster(t)
	a, stalled, other := r.startNode("n-a"), r.startNode("n-stalled"), r.startNode("n-other")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(24<<20, 5)}) // The content is larger than the socket buffers.
	ctx, cancel := context.WithCancel(context.Background())
	start := make(chan struct{})
	wall := &tamperingProxy{tamper: func(_ int, frame []byte) ([][]byte, error) { return [][]byte{frame}, nil },
		pace: func(int) {
			select {
			case start <- struct{}{}:
			default:
			}
			<-ctx.Done()
		}}
	ended := make(chan error, 1)
	go func() {
		ended <- stalled.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), stalled.id), Sources: []swarm.Source{a.sourceViaProxy(wall)}})
	}()
	<-start
	if err := other.fetchFrom(m.Digest(), a); err != nil {
		t.Fatal(err)
	}
	other.checkHasContent(m)
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("the stalled Fetch() returned %v after cancellation, want context.Canceled", err)
	}
}

// frameTimeout is shorter than the timeout after which a receiver abandons a slow connection.
const frameTimeout = 25 * time.Second

// TestCorruptSourceIsReportedAndOtherSourceIsUsed checks that a source detects corruption in its
// own copy, and that the receiver gets the affected chunks from another source.
func TestCorruptSourceIsReportedAndOtherSourceIsUsed(t *testing.T) {
	for mode, key := range map[string][]byte{"encrypted": contentKey, "unencrypted": nil} {
		t.Run(mode+"/changed", func(t *testing.T) {
			testCorruptSource(t, key, func(f *os.File) error { _, err := f.WriteAt([]byte("oops"), 5<<20); return err })
		})
		t.Run(mode+"/truncated", func(t *testing.T) {
			testCorruptSource(t, key, func(f *os.File) error { return f.Truncate(5<<20 + 100) })
		})
	}
}

func testCorruptSource(t *testing.T, key []byte, damage func(*os.File) error) {
	t.Parallel()
	r := newTestCluster(t)
	r.key = key
	a, b, c := r.startNode("n-a"), r.startNode("n-b"), r.startNode("n-c")
	files := map[string][]byte{"noise": randomBytes(8<<20, 7)}
	m := a.addContent("w", files)
	b.addContent("w", files)
	at := filepath.Join(a.dir, "objects", m.Digest().String(), "1")
	f, err := os.OpenFile(at, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if err := damage(f); err != nil {
		t.Fatal(err)
	}
	_ = f.Close()
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	if err := c.Fetch(ctx, swarm.FetchRequest{Ticket: r.signTicket(m.Digest(), c.id), Sources: sourcesOf(a), Fallback: sourcesOf(b)}); err != nil {
		t.Fatal(err)
	}
	c.checkHasContent(m)
	if d := <-a.broken; d != m.Digest() {
		t.Errorf("the source reported content %s as corrupt, want %s", d, m.Digest())
	}
}

func TestFetchFailsWhenStoreIsTooSmall(t *testing.T) {
	r := newTestCluster(t)
	a, b := r.startNode("n-a"), r.startNode("n-b")
	store, err := chunk.OpenStore(t.TempDir(), chunk.Limits{Bytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	small := r.startNode("n-c", func(c *swarm.Config) { c.Store = store })
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(3<<20, 8)})
	if err := small.fetchFrom(m.Digest(), a); !errors.Is(err, chunk.ErrNoSpace) {
		t.Errorf("Fetch() into a store that is too small returned %v, want ErrNoSpace", err)
	}
	if err := b.fetchFrom(m.Digest(), a); err != nil {
		t.Error(err)
	}
}

// TestDownloadTicketIsLimitedToOneReaderContentAndPeriod checks that a source serves only the
// reader and the content that a server's ticket names, and only until the ticket expires.
func TestDownloadTicketIsLimitedToOneReaderContentAndPeriod(t *testing.T) {
	r := newTestCluster(t)
	a, b := r.startNode("n-a"), r.startNode("n-b")
	m := a.addContent("w", map[string][]byte{"noise": randomBytes(100, 9)})
	d := m.Digest()
	with := func(change func(*pb.Ticket)) *pb.SignedTicket {
		ticket := &pb.Ticket{ClusterId: testClusterID, ContentSha256: d[:], Role: agentRole, ReaderId: b.id, ExpiresMs: time.Now().Add(time.Hour).UnixMilli(), Key: contentKey}
		change(ticket)
		signed, err := swarm.SignTicket(r.server, ticket)
		if err != nil {
			t.Fatal(err)
		}
		return signed
	}
	forged, err := swarm.SignTicket(r.newCredentials(agentRole, "n-b"), &pb.Ticket{ClusterId: testClusterID, ContentSha256: d[:], Role: agentRole, ReaderId: b.id,
		ExpiresMs: time.Now().Add(time.Hour).UnixMilli(), Key: contentKey})
	if err != nil {
		t.Fatal(err)
	}
	changed := with(func(*pb.Ticket) {})
	changed.Ticket = append(changed.Ticket, 0x28, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f) // Append a forged expiry time to the ticket.
	for _, c := range []struct {
		name   string
		ticket *pb.SignedTicket
		kind   pb.ErrorKind
		want   string
	}{
		{"another node's", r.signTicket(d, "n-c"), pb.ErrorKind_ERROR_KIND_DENIED, "the transfer ticket was issued to agent n-c"},
		{"an old one", with(func(k *pb.Ticket) { k.ExpiresMs = time.Now().Add(-time.Hour).UnixMilli() }), pb.ErrorKind_ERROR_KIND_DENIED, "the transfer ticket expired at"},
		{"for a user of that name", with(func(k *pb.Ticket) { k.Role = pb.MemberRole_MEMBER_ROLE_USER }), pb.ErrorKind_ERROR_KIND_DENIED, "the transfer ticket was issued to user n-b"},
		{"signed by an agent", forged, pb.ErrorKind_ERROR_KIND_DENIED, "unexpected signer agent n-b"},
		{"changed", changed, pb.ErrorKind_ERROR_KIND_DENIED, "invalid signature"},
		{"for what is not there", r.signTicket(chunk.Digest{1}, b.id), pb.ErrorKind_ERROR_KIND_NOT_FOUND, "this node does not have content"},
	} {
		ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
		err := b.Fetch(ctx, swarm.FetchRequest{Ticket: c.ticket, Sources: sourcesOf(a)})
		cancel()
		if err == nil || !strings.Contains(err.Error(), c.want) || !hasKind(err, c.kind) {
			t.Errorf("%s: Fetch() returned %v, want a %v error that contains %q", c.name, err, c.kind, c.want)
		}
	}
	if err := b.fetchFrom(d, a); err != nil {
		t.Error(err)
	}
}

// hasKind reports whether err wraps a fault.Error of the given kind.
func hasKind(err error, kind pb.ErrorKind) bool {
	var f *fault.Error
	return errors.As(err, &f) && f.Fault.Kind == kind
}
