package jobspec

import (
	"fmt"
	"testing"

	"llmos/proto/fault"
)

func TestArraySyntaxParsesCountsRangesAndLimits(t *testing.T) {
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
		"":                      `"" is not a number of copies`,
		"many":                  `"many" is not a number of copies`,
		"x:y":                   `"x:y" is not a number of copies`,
		"10:y":                  `"y" is no number of copies that run at a time`,
		"3,7%-1":                `"-1" is no number of copies that run at a time`,
		"[]":                    "the array index list has an empty entry",
		"3,,7":                  "the array index list has an empty entry",
		"[3,7":                  `"[3,7" is no list of copies`,
		"[3,7] 8":               `"[3,7] 8" is no list of copies`,
		"5-3":                   `"5-3" ends before it begins`,
		"0-0:0":                 `"0-0:0" goes on in steps of 0`,
		"-5":                    `"-5" names no copy`,
		"1-x":                   `"1-x" names no copy`,
		"3:2,7":                 `"3:2" has a step and no range to step through`,
		"3,7:2%4":               `"7:2" has a step and no range to step through`,
		"3,1-5":                 "copy 3 is named twice",
		"0-999999":              `"0-999999" makes it 1000000 copies, and an array has at most 10000`,
		"0-9223372036854775807": "index 9223372036854775807 is too high",
		"1000000000-1000000000": "index 1000000000 is too high",
	} {
		got := ""
		if a, err := ParseArray(text); err != nil {
			f := fault.From(err).Fault
			if got = f.Message; f.Hint == "" {
				t.Errorf("%q is refused without a hint", text)
			}
		} else if a.Indices == "" {
			got = fmt.Sprintf("%d copies, %d at a time", a.Count, a.Parallel)
		} else {
			got = fmt.Sprintf("%s, %d at a time", a.Indices, a.Parallel)
		}
		if got != want {
			t.Errorf("%q is read as %s, want %s", text, got, want)
		}
	}
}
