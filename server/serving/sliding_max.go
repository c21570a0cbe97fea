package serving

import "time"

const slidingMaxBuckets = 60 // resolution of the window

// slidingMax tracks the maximum value over a sliding time window. The zero value is empty.
type slidingMax struct {
	buckets      [slidingMaxBuckets]float64
	newestBucket int64 // absolute bucket number, counted from time 0
	bucketWidth  time.Duration
}

// add records v at now for a window of length span. If span changes, the new window starts with the
// old window's maximum.
func (m *slidingMax) add(v float64, now, span time.Duration) {
	duration := max(span/(slidingMaxBuckets-1), time.Millisecond)
	bucket := int64(now / duration)
	if duration != m.bucketWidth {
		before := m.value()
		m.bucketWidth, m.newestBucket = duration, bucket
		for i := range m.buckets {
			m.buckets[i] = before
		}
	}
	for m.newestBucket = max(m.newestBucket, bucket-slidingMaxBuckets); m.newestBucket < bucket; {
		m.newestBucket++
		m.buckets[m.newestBucket%slidingMaxBuckets] = 0
	}
	m.buckets[bucket%slidingMaxBuckets] = max(m.buckets[bucket%slidingMaxBuckets], v)
}

func (m *slidingMax) value() float64 {
	v := 0.0
	for _, p := range m.buckets {
		v = max(v, p)
	}
	return v
}
