package serving

import "time"

const (
	windowBucketWidth = 5 * time.Second
	windowBuckets     = 13 // one minute, plus the bucket that is being filled
)

// slidingSum sums values over the last minute, in buckets of 5 s. The zero value is empty.
type slidingSum[T interface{ plus(T) T }] struct {
	buckets      [windowBuckets]T
	newestBucket int64 // absolute bucket number, counted from time 0
}

func (s *slidingSum[T]) add(v T, now time.Duration) {
	bucket := int64(now / windowBucketWidth)
	for s.newestBucket = max(s.newestBucket, bucket-windowBuckets); s.newestBucket < bucket; {
		s.newestBucket++
		var zero T
		s.buckets[s.newestBucket%windowBuckets] = zero
	}
	s.buckets[s.newestBucket%windowBuckets] = s.buckets[s.newestBucket%windowBuckets].plus(v)
}

// sumOver returns the sum of the values added during span before now. span is rounded to whole
// buckets and may be at most one minute.
func (s *slidingSum[T]) sumOver(now, span time.Duration) T {
	var sum T
	bucket := int64(now / windowBucketWidth)
	for p := max(bucket-int64(span/windowBucketWidth)+1, s.newestBucket-windowBuckets+1, 0); p <= s.newestBucket; p++ {
		sum = sum.plus(s.buckets[p%windowBuckets])
	}
	return sum
}
