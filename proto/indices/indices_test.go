package indices

import (
	"math/rand/v2"
	"slices"
	"testing"

	pb "llmos/proto/llmos/v1"
)

// TestRandomIndexSetsSurviveFormatAndParse builds sets from random indices, formats and parses
// them, and compares the elements, count, minimum and maximum with the input.
func TestRandomIndexSetsSurviveFormatAndParse(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 2000 {
		var numbers []int32
		for n, dense := int32(0), 1+rng.IntN(4); n < 60; n++ {
			if rng.IntN(dense) == 0 {
				numbers = append(numbers, n*7)
			}
		}
		if len(numbers) == 0 {
			continue
		}
		s := From(numbers)
		read, err := Parse(s.String())
		if err != nil {
			t.Fatalf("Parse(%q) of the set %v failed: %v", s, numbers, err)
		}
		if got := slices.Collect(read.All()); !slices.Equal(got, numbers) || read.Count() != len(numbers) || read.Min() != numbers[0] || read.Max() != numbers[len(numbers)-1] {
			t.Fatalf("Parse(%q) = %v with count %d, minimum %d and maximum %d, want %v", s, got, read.Count(), read.Min(), read.Max(), numbers)
		}
	}
}

func TestIndexSetHasSeparateStorageAndDisplayFormats(t *testing.T) {
	for _, c := range []struct {
		numbers       []int32
		stored, shown string
	}{
		{[]int32{5}, "5", "5"},
		{[]int32{3, 7, 10}, "3,7,10", "3, 7, 10"},
		{[]int32{0, 1, 2, 3}, "0-3", "0-3"},
		{[]int32{3, 7, 10, 11, 12}, "3,7,10-12", "3, 7, 10-12"},
		{[]int32{0, 4, 8, 12}, "0-12:4", "0, 4, 8 and 1 more"},
	} {
		if s := From(c.numbers); s.String() != c.stored || s.Text(3) != c.shown {
			t.Errorf("From(%v) has String() = %s and Text() = %s, want %s and %s", c.numbers, s, s.Text(3), c.stored, c.shown)
		}
	}
	for _, text := range []string{"", "3,3", "5-3", "7,3", "0-5:2", "0-4:0", "3:2", "+3", "1-", "-1", "1000000000", "0-10000", "1, 2"} {
		if s, err := Parse(text); err == nil {
			t.Errorf("Parse(%q) = %v, want an error", text, s)
		}
	}
}

func TestIndicesAreDerivedFromArrayJobSpec(t *testing.T) {
	for _, c := range []struct {
		array     *pb.ArraySpec
		of, whole string
	}{
		{nil, "", ""},
		{&pb.ArraySpec{Count: 3}, "0-2", "0-2"},
		{&pb.ArraySpec{Count: 2, Indices: "3,7"}, "3,7", "3,7"},
		{&pb.ArraySpec{Indices: "3,7", Whole: "0-11"}, "3,7", "0-11"},
	} {
		if of, whole := Of(c.array).String(), Whole(c.array).String(); of != c.of || whole != c.whole {
			t.Errorf("array %v: Of() = %q and Whole() = %q, want %q and %q", c.array, of, whole, c.of, c.whole)
		}
	}
}
