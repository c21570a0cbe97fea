package gateway

import (
	"errors"
	"net"
	"sync/atomic"
	"time"

	"llmos/server/gateway/balance"
	"llmos/server/gateway/http1"
)

// errOutrun says that a second replica began to answer before the first.
var errOutrun = errors.New("another replica was quicker")

// second is another replica that is asked the same because the first one takes long. Who begins to
// answer first goes on, and the other one is told to stop.
type second struct {
	r    *replica
	want balance.Request
	link *link        // guarded by the exchange's lock until done
	over bool         // so is this: nobody needs it any more
	won  atomic.Int32 // who began first: nobody yet, or one of these
	gone time.Time    // when its replica's process ended, if it did; known when done
	done chan struct{}
}

const (
	firstWon  = 1
	secondWon = 2
)

// hedgeTime gives when another replica is to be asked too; zero: never. The service must say so, and the
// client, who may know that its request costs too much to be computed twice.
func (x *exchange) hedgeTime() time.Time {
	after := x.way.Service.GetTraffic().GetHedgeMs()
	if after <= 0 || !x.api || x.tries > 1 || x.deaths > 0 {
		return time.Time{}
	}
	for _, f := range x.c.req.Fields {
		if f.Kind == http1.Hedge && (string(f.Value) == "yes" || string(f.Value) == "true" || string(f.Value) == "1") {
			return x.want.Now.Add(time.Duration(after) * time.Millisecond)
		}
	}
	return time.Time{}
}

// Times at which a request that waits looks whether its replica answers others.
const (
	lookEvery = 125 * time.Millisecond
	lookShare = 8 // of the time that it has waited; less is not worth a look
)

// silent says that the replica has said nothing yet. Of a model's answer the head is none: some engines send it before they
// begin.
func (x *exchange) silent() bool { return x.first.IsZero() || x.api && x.heard.IsZero() && !x.sent }

// seekHelp asks another replica too where that is due, and gives when to look again. It is due when the client allows it, and
// when the first one seems to be mute.
func (x *exchange) seekHelp(first net.Conn, now time.Time) (next time.Time, err error) {
	if x.second != nil && x.silent() {
		if !x.drop(now) {
			return now.Add(lookEvery), nil
		}
		if x.deaths > 0 {
			return x.deadline, errMute
		}
	}
	if !x.silent() {
		return x.deadline, nil
	}
	next = x.deadline
	if !x.hedgeAt.IsZero() && x.first.IsZero() {
		if !now.Before(x.hedgeAt) {
			x.hedgeAt = time.Time{}
			x.askAnother(first, false)
		} else if x.hedgeAt.Before(next) {
			next = x.hedgeAt
		}
	}
	if x.second != nil || x.helped || !x.api || !x.repeatable() {
		return next, nil
	}
	if now.Sub(x.want.Now) >= lookEvery && x.way.svc.mute(x.by, x.want, now) {
		if x.deaths > 0 { // a replica may have died of it: never two at once
			return next, errMute
		}
		x.askAnother(first, true)
		x.helped = x.second != nil // else there was no room
	}
	if look := now.Add(max(lookEvery, now.Sub(x.want.Now)/lookShare)); look.Before(next) {
		next = look
	}
	return next, nil
}

// mute says whether a replica seems to answer nobody.
func (s *service) mute(r *replica, want balance.Request, now time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.group.Mute(r.id, want, now)
}

// claim says whether who begins to answer is the first to do so.
func (s *second) claim(who int32) bool { return s.won.Load() == who || s.won.CompareAndSwap(0, who) }

// askAnother starts a second try if a replica has room. Who is stuck at a mute one needs none: behind a queue there would never be any.
func (x *exchange) askAnother(first net.Conn, stuck bool) {
	s := &second{want: x.want, done: make(chan struct{})}
	s.want.Now = time.Now()
	want := s.want
	want.Again, want.Stuck = true, stuck
	if s.r = x.way.svc.spare(want, append(x.tried, x.by.id)); s.r == nil {
		return
	}
	x.race(s)
	request := net.Buffers{x.appendHead(nil, s.r.pool.addr), x.body}
	go func() {
		defer close(s.done)
		l, err := s.r.pool.get(true)
		if err != nil {
			return
		}
		x.mu.Lock()
		s.link = l
		over := s.over || x.c.gone()
		x.mu.Unlock()
		if over {
			return
		}
		_ = l.nc.SetWriteDeadline(time.Now().Add(sendTime))
		if _, err := request.WriteTo(l.nc); err != nil {
			return
		}
		_ = l.nc.SetWriteDeadline(time.Time{})
		_ = l.nc.SetReadDeadline(x.deadline)
		if l.w, _ = l.nc.Read(l.buf); l.w > 0 && s.won.CompareAndSwap(0, secondWon) {
			_ = first.Close() // who waits for it learns it so
		}
		if now := time.Now(); l.w == 0 && s.r.pool.ended() { // at once: the next one may get the same port
			s.gone = now
		}
	}()
}

// drop gives up a second try that ended without an answer, or whose replica seems to be mute as well. Then another one may follow.
func (x *exchange) drop(now time.Time) bool {
	s, v := x.second, x.way.svc
	var o balance.Outcome
	select {
	case <-s.done:
		if s.won.Load() == secondWon {
			return false
		}
		o = x.lost(s)
	default:
		if !v.mute(s.r, s.want, now) || !s.claim(firstWon) {
			return false
		}
		s.won.Store(0) // nobody has, and the first may still
		o = balance.Outcome{Took: now.Sub(s.want.Now), Mute: true}
		x.mu.Lock()
		s.over = true
		if s.link != nil {
			_ = s.link.nc.Close()
		}
		x.mu.Unlock()
		<-s.done
	}
	x.race(nil)
	if s.link != nil {
		s.link.close()
	}
	x.tried, x.helped = append(x.tried, s.r.id), false
	v.release(s.r, s.want, o, counts{})
	return true
}

// lost says how a second try went that nobody goes on with. Its replica may have died of the request.
func (x *exchange) lost(s *second) balance.Outcome {
	o, v := balance.Outcome{Took: time.Since(s.want.Now)}, x.way.svc
	if s.over || s.won.Load() == firstWon {
		return o
	}
	if o.Failed, o.Gone = true, !s.gone.IsZero(); o.Gone && v.fell(s.r, s.want, false, s.gone) {
		x.deaths, x.fell = v.deaths(s.r, x.print(), s.gone.Sub(s.want.Now)), s.want.Now
	}
	return o
}

// race makes s the second try, which leave ends as well.
func (x *exchange) race(s *second) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.second = s
}

// settle ends the second try, or goes on with it if it began first or the first replica failed. err is
// how the first one ended.
func (x *exchange) settle(err error) error {
	s := x.second
	var f *failure
	if !errors.Is(err, errOutrun) && (x.sent || !errors.As(err, &f)) {
		x.mu.Lock()
		s.over = true
		if s.link != nil {
			_ = s.link.nc.Close()
		}
		x.mu.Unlock()
	}
	<-s.done
	x.race(nil)
	if s.won.Load() == secondWon && !s.over {
		x.want, x.tried = s.want, append(x.tried, s.r.id)
		return x.at(s.r, s.link)
	}
	if s.link != nil {
		s.link.close()
	}
	x.way.svc.release(s.r, s.want, x.lost(s), counts{})
	return err
}

// spare gives another replica than some, if there is room at once.
func (s *service) spare(want balance.Request, than []string) *replica {
	s.mu.Lock()
	defer s.mu.Unlock()
	for e := s.waiting.Front(); e != nil && !want.Stuck; e = e.Next() {
		if !e.Value.(*waiter).doubt { // suspects wait for something else than room
			return nil
		}
	}
	return s.pick(want, than, false)
}
