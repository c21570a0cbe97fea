package jobspec

import (
	"fmt"
	"testing"

	"llmos/proto/fault"
)

func TestArrayJobSyntaxAcceptsCountsRangesAndLimits(t *testing.T) {
	for text, want := range map[string]string{
		"100":                   "100 copies, 0 at a time",
		"100:10":                "100 copies, 10 at a time",
		"100%10":                "100 copies, 10 at a time",
		"5-5":                   "5, 0 at a time",
		"[5]":                   "5, 0 at a time",
		"3,7,10":                "3,7,10, 0 at a time",
		"[3, 7, 10]":            "3,7,10, 0 at a time",
		"10, 3, 7":              "3,7,10, 0 at a time",
		"3,7,10:2":              "3,7,10, 2 at a time",
		"[3,7,10]:2":            "3,7,10, 2 at a time",
		"[3,7,10]%2":            "3,7,10, 2 at a time",
		"1-5,8,10-20:2%4":       "1-5,8-20:2, 4 at a time",
		"0-15:4":                "0-12:4, 0 at a time",
		"1-9:2,2-10:2":          "1-10, 0 at a time",
		"20240101-20240103":     "20240101-20240103, 0 at a time",
		"0-9999":                "0-9999, 0 at a time",
		"999999999-999999999":   "999999999, 0 at a time",
		"":                      `invalid array size ""`,
		"many":                  `invalid array size "many"`,
		"x:y":                   `invalid array size "x:y"`,
		"10:y":                  `invalid limit "y" for concurrent array jobs`,
		"3,7%-1":                `invalid limit "-1" for concurrent array jobs`,
		"[]":                    "the array index list has an empty entry",
		"3,,7":                  "the array index list has an empty entry",
		"[3,7":                  `invalid array index list "[3,7"`,
		"[3,7] 8":               `invalid array index list "[3,7] 8"`,
		"5-3":                   `index range "5-3" ends before it starts`,
		"0-0:0":                 `index range "0-0:0" has a step of 0`,
		"-5":                    `invalid array index "-5"`,
		"1-x":                   `invalid array index "1-x"`,
		"3:2,7":                 `array index "3:2" has a step but no range`,
		"3,7:2%4":               `array index "7:2" has a step but no range`,
		"3,1-5":                 "array index 3 is listed twice",
		"0-999999":              `index range "0-999999" brings the array to 1000000 jobs; the limit is 10000`,
		"0-9223372036854775807": "array index 9223372036854775807 is too large",
		"1000000000-1000000000": "array index 1000000000 is too large",
	} {
		got := ""
		if a, err := ParseArray(text); err != nil {
			f := fault.From(err).Fault
			if got = f.Message; f.Hint == "" {
				t.Errorf("ParseArray(%q) returned an error without a hint, want a hint", text)
			}
		} else if a.Indices == "" {
			got = fmt.Sprintf("%d copies, %d at a time", a.Count, a.Parallel)
		} else {
			got = fmt.Sprintf("%s, %d at a time", a.Indices, a.Parallel)
		}
		if got != want {
			t.Errorf("ParseArray(%q) = %s, want %s", text, got, want)
		}
	}
}
