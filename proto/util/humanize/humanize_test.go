package humanize

import "testing"

func TestByteSizesAreFormattedWithUnits(t *testing.T) {
	for _, tt := range []struct {
		n    int64
		want [5]string // expected results of Bytes, CompactBytes, WholeBytes, LimitBytes and UsageBytes
	}{
		{0, [5]string{"0 bytes", "0", "0 KiB", "0 MiB", "0 MiB"}},
		{1536, [5]string{"1 KiB", "1.5Ki", "1 KiB", "0 MiB", "0 MiB"}},
		{mib, [5]string{"1 MiB", "1Mi", "1 MiB", "1 MiB", "1 MiB"}},
		{gib, [5]string{"1 GiB", "1Gi", "1024 MiB", "1 GiB", "1 GiB"}},
		{1280 * mib, [5]string{"1.2 GiB", "1.2Gi", "1280 MiB", "1.3 GiB", "1.2 GiB"}},
		{10*gib + 1, [5]string{"10.0 GiB", "10Gi", "10 GiB", "10 GiB", "10 GiB"}},
		{tib, [5]string{"1024 GiB", "1Ti", "1024 GiB", "1024 GiB", "1024 GiB"}},
	} {
		got := [5]string{Bytes(tt.n), CompactBytes(tt.n), WholeBytes(tt.n), LimitBytes(tt.n), UsageBytes(tt.n)}
		if got != tt.want {
			t.Errorf("the five byte formats of %d = %q, want %q", tt.n, got, tt.want)
		}
	}
}

func TestPluralMatchesCount(t *testing.T) {
	for _, tt := range []struct {
		n                    int
		noun, want, wantVerb string
	}{
		{0, "job", "0 jobs", "have"},
		{1, "job", "1 job", "has"},
		{2, "job", "2 jobs", "have"},
		{1, "switch", "1 switch", "has"},
		{2, "switch", "2 switches", "have"},
	} {
		if got := Plural(tt.n, tt.noun); got != tt.want {
			t.Errorf("Plural(%d, %q) = %q, want %q", tt.n, tt.noun, got, tt.want)
		}
		if got := PluralForm(tt.n, "has", "have"); got != tt.wantVerb {
			t.Errorf("PluralForm(%d) = %q, want %q", tt.n, got, tt.wantVerb)
		}
	}
}
