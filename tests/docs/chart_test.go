package docs

import (
	"fmt"
	"html"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// The table in docs/reference/performance.md is the only source of figures. The chart is drawn from it, and the README
// quotes it.

// comparison is a row of that table.
type comparison struct {
	name          string
	etcd, pontoon float64
}

// advantage returns how many times better Pontoon is. It is less than 1 if etcd is better.
func (c comparison) advantage() float64 {
	if strings.Contains(c.name, "per second") {
		return c.pontoon / c.etcd
	}
	return c.etcd / c.pontoon
}

// comparisonRow matches a name and two numbers, which may have units and be bold.
var comparisonRow = regexp.MustCompile(`(?m)^\| ([^|]+) \| ([\d,.]+)[^|]* \| \**([\d,.]+)[^|]* \|$`)

func readComparisons(t *testing.T, page string) (rows []comparison) {
	t.Helper()
	number := func(cell string) float64 {
		n, err := strconv.ParseFloat(strings.ReplaceAll(cell, ",", ""), 64)
		harness.Must(t, err)
		return n
	}
	for _, cells := range comparisonRow.FindAllStringSubmatch(harness.ReadFile(t, page), -1) {
		rows = append(rows, comparison{name: cells[1], etcd: number(cells[2]), pontoon: number(cells[3])})
	}
	if len(rows) == 0 {
		t.Fatalf("%s has no comparison with etcd", page)
	}
	return rows
}

// The layout of the chart, in pixels.
const (
	chartWidth = 900
	rowHeight  = 26
	axisX      = 570 // where both stores are equal
	perDecade  = 120 // length of a bar for a factor of 10
)

// drawChart returns an SVG image with a heading, one bar for each row, and a caption.
func drawChart(rows []comparison) string {
	height := (len(rows) + 3) * rowHeight
	var svg strings.Builder
	fmt.Fprintf(&svg, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d"`, chartWidth, height)
	svg.WriteString(` font-family="sans-serif" font-size="13">` + "\n" + generatedNote)
	svg.WriteString(rectangle(0, 0, chartWidth, height, "white"))
	svg.WriteString(label(axisX-10, rowHeight, "end", "← etcd is better"))
	svg.WriteString(label(axisX+10, rowHeight, "start", "Pontoon is better →"))
	for i, row := range rows {
		svg.WriteString(drawBar(row, (i+2)*rowHeight))
	}
	svg.WriteString(rectangle(axisX, rowHeight/2, 1, (len(rows)+1)*rowHeight, "black"))
	svg.WriteString(label(axisX, height-rowHeight/2, "middle", "ratio of the results (logarithmic scale)"))
	return svg.String() + "</svg>\n"
}

// drawBar draws a row whose text has the baseline y.
func drawBar(row comparison, y int) string {
	const barHeight = 16
	top := y - 13
	factor := max(row.advantage(), 1/row.advantage())
	length := int(math.Round(math.Log10(factor) * perDecade))
	ratio := fmt.Sprintf("%.1f×", factor)

	name := label(10, y, "start", row.name)
	if row.advantage() < 1 {
		return name + rectangle(axisX-length, top, length, barHeight, "#d55e00") + label(axisX-length-6, y, "end", ratio)
	}
	return name + rectangle(axisX, top, length, barHeight, "#0072b2") + label(axisX+length+6, y, "start", ratio)
}

func rectangle(x, y, width, height int, color string) string {
	return fmt.Sprintf(`<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/>`+"\n", x, y, width, height, color)
}

func label(x, y int, anchor, text string) string {
	return fmt.Sprintf(`<text x="%d" y="%d" text-anchor="%s">%s</text>`+"\n", x, y, anchor, html.EscapeString(text))
}

func TestGeneratedChart(t *testing.T) {
	harness.CheckGenerated(t, "../../docs/reference/performance.svg", drawChart(readComparisons(t, "../../docs/reference/performance.md")))
}

func TestReadmeFigures(t *testing.T) {
	measured := readComparisons(t, "../../docs/reference/performance.md")
	for _, row := range readComparisons(t, "../../README.md") {
		if !slices.Contains(measured, row) {
			t.Errorf("the README's row %v is not in docs/reference/performance.md", row)
		}
	}
}
