package taskconventions

import (
	"slices"
	"testing"
)

func TestProgressNamesAreValidUTF8(t *testing.T) {
	var names []string
	ParseProgressLine("@llmos step=1 lo\xffss=2 précision=3", func(name string, _ int64, _ float64) { names = append(names, name) })
	if want := []string{"step", "lo\ufffdss", "précision"}; !slices.Equal(names, want) {
		t.Errorf("got %q, want %q", names, want)
	}
}
