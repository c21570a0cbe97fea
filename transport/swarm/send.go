package swarm

import (
	"context"
	"errors"
	"net"
	"time"

	"llmos/proto/util/ctxtime"
	"llmos/transport"
	"llmos/transport/chunk"
)

// sendLoop writes the frames from ready, and sends keepalives while there are no frames.
func (c *uploadConn) sendLoop(ctx context.Context, ready <-chan *frame) error {
	idle := time.NewTicker(keepaliveInterval)
	defer idle.Stop()
	quiet := true
	for {
		select {
		case f := <-ready:
			if quiet = false; f == nil {
				return errors.Join(ErrContentUnavailable, c.sendControlFrame(kindUnavailable))
			}
			if err := c.writeFrameBatch(ctx, f, ready); err != nil {
				return err
			}
		case <-idle.C:
			if quiet {
				if err := c.sendControlFrame(kindKeepalive); err != nil {
					return err
				}
			}
			quiet = true
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// sendControlFrame sends a frame that has no payload.
func (c *uploadConn) sendControlFrame(k frameKind) error {
	_ = c.conn.SetWriteDeadline(time.Now().Add(frameTimeout))
	_, err := c.conn.Write(c.controlOut.appendFrame(nil, k, 0, 0))
	return err
}

// waitForBandwidth blocks until the background throttle and the peer's rate limit allow sending the
// given number of bytes. Keepalives are sent during the wait.
func (c *uploadConn) waitForBandwidth(ctx context.Context, bytes int) error {
	if !c.background {
		c.swarm.throttle.recordForegroundBytes(bytes)
	}
	passed := !c.background
	for lastKeepalive := time.Now(); ; {
		passed = passed || c.swarm.throttle.allow(bytes)
		if passed && (c.limiter == nil || c.limiter.AllowN(time.Now(), min(bytes, maxFrameBytes))) {
			return nil
		}
		if ctxtime.Sleep(ctx, throttlePollInterval) != nil {
			return ctx.Err()
		}
		if time.Since(lastKeepalive) > keepaliveInterval {
			if err := c.sendControlFrame(kindKeepalive); err != nil {
				return err
			}
			lastKeepalive = time.Now()
		}
	}
}

// writeFrameBatch sends f in a single write, together with further queued frames up to about
// writeBatchBytes.
func (c *uploadConn) writeFrameBatch(ctx context.Context, f *frame, ready <-chan *frame) error {
	frames := []*frame{f}
	defer func() {
		for _, f := range frames {
			f.release()
		}
	}()
	bytes := f.wireBytes()
gather:
	for bytes < writeBatchBytes {
		select {
		case more := <-ready:
			if more == nil {
				return ErrContentUnavailable
			}
			frames, bytes = append(frames, more), bytes+more.wireBytes()
		default:
			break gather
		}
	}
	if err := c.waitForBandwidth(ctx, bytes); err != nil {
		return err
	}
	if err := c.conn.SetWriteDeadline(time.Now().Add(frameTimeout)); err != nil {
		return err
	}
	if err := c.writeFrames(frames); err != nil {
		return err
	}
	if err := c.offerStripes(); err != nil {
		return err
	}
	return c.updateSelection(f)
}

// writeFrames writes frames to the connection. The payload of a frame with a file goes from the page
// cache to the socket without a copy.
func (c *uploadConn) writeFrames(frames []*frame) error {
	var out net.Buffers
	for _, f := range frames {
		if f.file == nil {
			out = append(out, f.bytes)
			continue
		}
		out = append(out, f.bytes[:headerBytes])
		if _, err := c.conn.WriteBuffers(&out); err != nil {
			return err
		}
		if err := c.conn.WriteFile(f.file, int64(f.size)); err != nil {
			c.verifyReportedChunk(f.index) // the file may be the cause
			return err
		}
		out = net.Buffers{f.bytes[headerBytes:]}
	}
	_, err := c.conn.WriteBuffers(&out)
	return err
}

// updateSelection passes the connection's goodput to the codec selector. If the explanation of the
// codec choice has changed, the new explanation is sent to the receiver, at most once per
// explanationInterval. A receiver rejects an explanation between the frames of the manifest.
func (c *uploadConn) updateSelection(sent *frame) error {
	now := time.Now()
	// The delivery rate also falls while either end is short of CPU time, when compression would
	// only slow the transfer. The recent maximum is closer to the capacity of the link.
	if goodput := c.goodput.add(now, transport.TCPDeliveryRate(c.conn.Conn)); goodput > 0 {
		c.selector.observeGoodput(goodput)
	}
	if sent.kind == kindManifest || now.Before(c.nextExplanationAt) {
		return nil
	}
	note := c.selector.explainSelection()
	if note == c.lastExplanation {
		return nil
	}
	c.lastExplanation = note
	c.nextExplanationAt = now.Add(explanationInterval)
	text := note[:min(len(note), maxExplanationBytes)]
	buf := append(getBuffer(headerBytes + len(text) + tagBytes)[:headerBytes], text...)
	buf = c.grant.sealer.seal(buf, frameHeader{kind: kindCodecExplanation, size: len(text)}, chunk.Digest{})
	_, err := c.conn.Write(buf)
	putBuffer(buf)
	return err
}
