package plot

import (
	"fmt"
	"image/color"
	"sync"

	"codeberg.org/go-fonts/liberation/liberationsansbold"
	"codeberg.org/go-fonts/liberation/liberationsansregular"
	stdfont "golang.org/x/image/font"
	"golang.org/x/image/font/opentype"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/text"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// Sizes in points, except for pngDPI.
const (
	pngDPI         = 144
	pageWidth      = vg.Length(720)
	pageHeight     = vg.Length(405)
	margin         = vg.Length(18)
	titleFontSize  = vg.Length(14)
	fontSize       = vg.Length(10.5)
	smallFontSize  = vg.Length(9)
	lineWidth      = vg.Length(1.6)
	extraLineWidth = vg.Length(1.6) // added to earlier lines, so that they show behind later ones
	gridWidth      = vg.Length(0.5)
	swatchWidth    = vg.Length(18)
)

// palette is the colorblind-safe palette of Okabe and Ito (jfly.uni-koeln.de/color, 2008). Yellow
// is omitted because it is too pale on white.
var palette = []color.NRGBA{
	{0x00, 0x72, 0xb2, 0xff}, // blue
	{0xe6, 0x9f, 0x00, 0xff}, // orange
	{0x00, 0x9e, 0x73, 0xff}, // green
	{0xd5, 0x5e, 0x00, 0xff}, // vermilion
	{0xcc, 0x79, 0xa7, 0xff}, // purple
	{0x56, 0xb4, 0xe9, 0xff}, // sky blue
	{0x4d, 0x4d, 0x4d, 0xff}, // dark gray
}

var (
	textColor        = color.NRGBA{0x26, 0x26, 0x26, 0xff}
	labelColor       = color.NRGBA{0x59, 0x59, 0x59, 0xff}
	gridColor        = color.NRGBA{0xe4, 0xe4, 0xe4, 0xff}
	axisColor        = color.NRGBA{0x9a, 0x9a, 0x9a, 0xff}
	otherGroupsColor = color.NRGBA{0xb8, 0xb8, 0xb8, 0xff} // for groups beyond the palette
	backgroundColor  = color.NRGBA{0xff, 0xff, 0xff, 0xff}
)

// dashPatterns distinguish series that have the same color.
var dashPatterns = [][]vg.Length{nil, {5, 3}, {1.5, 2.5}, {8, 3, 1.5, 3}}

// seriesLineStyle returns the line style of the i-th of n series. Each line is slightly thinner
// than the previous one, so that overlapping lines all remain visible.
func seriesLineStyle(i, n int) draw.LineStyle {
	width := lineWidth + extraLineWidth*vg.Length(n-1-i)/vg.Length(max(n, 4))
	return draw.LineStyle{Color: palette[i%len(palette)], Width: width, Dashes: dashPatterns[i/len(palette)%len(dashPatterns)]}
}

// withAlpha returns c with the given opacity.
func withAlpha(c color.NRGBA, alpha uint8) color.NRGBA { c.A = alpha; return c }

var fonts = sync.OnceValue(loadFonts)

const typeface = "Liberation"

func loadFonts() *font.Cache {
	var faces font.Collection
	for _, f := range []struct {
		weight stdfont.Weight
		ttf    []byte
	}{{stdfont.WeightNormal, liberationsansregular.TTF}, {stdfont.WeightBold, liberationsansbold.TTF}} {
		face, err := opentype.Parse(f.ttf)
		if err != nil {
			panic(fmt.Sprintf("plot: cannot parse an embedded font: %v", err))
		}
		faces = append(faces, font.Face{Font: font.Font{Typeface: typeface, Variant: "Sans", Weight: f.weight}, Face: face})
	}
	return font.NewCache(faces)
}

// newTextStyle returns a text style. ax aligns text horizontally to its anchor point: 0 is
// left-aligned, -0.5 centered and -1 right-aligned. ay places text vertically: 0 is above the
// point, -0.5 centered and -1 below.
func newTextStyle(size vg.Length, c color.Color, ax, ay float64) text.Style {
	return text.Style{Color: c, XAlign: text.XAlignment(ax), YAlign: text.YAlignment(ay), Handler: text.Plain{Fonts: fonts()},
		Font: font.Font{Typeface: typeface, Variant: "Sans", Size: size}}
}

func withBold(s text.Style) text.Style {
	s.Font.Weight = stdfont.WeightBold
	return s
}
