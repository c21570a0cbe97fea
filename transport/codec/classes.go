package codec

import (
	"bytes"
	"fmt"
)

// A weight update of a given size changes few bits of a large number and many bits of a small
// number. The elements of a delta are therefore divided into classes by their exponent in the base,
// which the receiver also has. Each class is encoded with its own parameters.
const (
	classCount = 4
	// minChangedPer64 is the minimum number of changed elements, per 64 elements, for
	// classification to be worth the extra passes.
	minChangedPer64 = 1
)

// exponentClassifier assigns the elements of one block to classes by base exponent.
type exponentClassifier struct {
	exponents []byte // exponent plane of the base
	classOf   []byte // class of each element
	scratch   []byte // one class of a plane, plus bufferSlack
	loaded    bool   // exponents belongs to the current block
	reference int    // reference exponent used to compute classOf, or -1
}

// reset discards the state of the previous block.
func (c *exponentClassifier) reset() { c.loaded, c.reference = false, -1 }

// loadExponents extracts the exponent plane of base, once per block.
func (c *exponentClassifier) loadExponents(t DType, base []byte) {
	if c.loaded {
		return
	}
	c.loaded = true
	if c.scratch == nil {
		c.exponents, c.classOf = make([]byte, maxBlockElems), make([]byte, maxBlockElems)
		c.scratch = make([]byte, maxBlockElems+bufferSlack)
	}
	n := len(base) / t.Width()
	c.exponents, c.classOf = c.exponents[:n], c.classOf[:n]
	noise := c.scratch[:n] // receives the other planes, which are discarded
	if t.Width() == 2 {
		splitPlanes16(c.exponents, noise, base)
	} else {
		splitPlanes32(c.exponents, noise, noise, noise, base)
	}
}

// assignClasses sets the class of every element from the element's exponent. The classes are, in
// order: more than 3 below reference, 2 or 3 below, 1 below, and at least reference. For fp16, each
// byte of the exponent plane also holds three mantissa bits.
func (c *exponentClassifier) assignClasses(t DType, reference byte) {
	if c.reference == int(reference) {
		return
	}
	c.reference = int(reference)
	low := 0
	if t == FP16 {
		low = 3
	}
	var from [classCount - 1]byte
	for i, below := range [...]int{3, 1, 0} {
		from[i] = byte(max(int(reference)-below, 0) << low)
	}
	classifyExponents(c.classOf, c.exponents, &from)
}

// mostCommonExponent returns the most frequent exponent in a sample of the base.
func (c *exponentClassifier) mostCommonExponent(t DType, s *planeSample) byte {
	s.collect(c.exponents)
	var counts [256]int
	best := 0
	for i, n := range s.counts {
		if t == FP16 {
			i >>= 3
		}
		if counts[i] += n; counts[i] > counts[best] {
			best = i
		}
	}
	return byte(best)
}

// appendClassifiedPlane appends a plane of a delta and returns the plane's kind. The plane is
// encoded class by class if enough of its elements have changed.
func (e *Encoder) appendClassifiedPlane(dst, plane []byte, t DType, base []byte) ([]byte, byte) {
	if t.Width() == 1 || len(plane) < minClassifiedPlaneLen {
		return e.appendPlane(dst, plane, Pack, -1)
	}
	e.sample.collect(plane)
	if unchanged := e.sample.counts[0]; (e.sample.size-unchanged)*64 < minChangedPer64*e.sample.size {
		return e.appendPlane(dst, plane, Pack, -1)
	}
	if e.classes.loadExponents(t, base); e.classes.reference < 0 {
		e.classes.assignClasses(t, e.classes.mostCommonExponent(t, &e.sample))
	}
	out := append(dst, byte(e.classes.reference))
	for class := range byte(classCount) {
		n := partitionByClass(e.classes.scratch, plane, e.classes.classOf, class)
		at := len(out)
		longer, kind := e.appendPlane(append(out, 0), e.classes.scratch[:n], Pack, -1)
		longer[at], out = kind, longer
	}
	if len(out)-len(dst) >= len(plane) {
		return append(dst, plane...), planeRaw
	}
	return out, planeClasses
}

// minClassifiedPlaneLen is the minimum number of elements for a plane to be divided into classes.
const minClassifiedPlaneLen = 1024

// decodeClassifiedPlane decodes a plane of kind planeClasses and returns the rest of src.
func (d *Decoder) decodeClassifiedPlane(plane []byte, t DType, base, src []byte) ([]byte, error) {
	if len(src) < 1 || base == nil || t.Width() == 1 {
		return nil, fmt.Errorf("invalid byte class header: %w", ErrCorrupt)
	}
	d.classes.loadExponents(t, base)
	d.classes.assignClasses(t, src[0])
	src = src[1:]
	clear(plane)
	for class := range byte(classCount) {
		if len(src) < 1 {
			return nil, fmt.Errorf("class %d: %w", class, ErrCorrupt)
		}
		part := d.classes.scratch[:bytes.Count(d.classes.classOf, []byte{class})]
		var err error
		if src, err = d.decodePlane(part, src[0], src[1:]); err != nil {
			return nil, fmt.Errorf("class %d: %w", class, err)
		}
		mergeByClass(plane, d.classes.scratch, d.classes.classOf, class)
	}
	return src, nil
}
