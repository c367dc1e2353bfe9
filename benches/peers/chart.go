package main

import (
	"bytes"
	"fmt"
	"html"
	"math"
	"slices"
	"strconv"
)

// The background is transparent. Each color has enough contrast on GitHub's light and dark themes.
const (
	textColor   = "#737d88"
	accordColor = "#2f81f7"
	peerColor   = "#8c959f"
)

// Layout, in pixels.
const (
	chartWidth  = 760
	barLeft     = 160
	barWidthMax = 340 // leaves room for the longest label
	barHeight   = 16
	lineHeight  = 22
	panelGap    = 16
)

// panel is one case in the chart. Each panel has its own linear scale, which starts at zero.
type panel struct {
	caseName, title, load, unit string
	figure                      func(Result) float64
}

var panels = []panel{
	{"single-sender", "Single sender", "one write at a time", "writes/s", ackedPerSecond},
	{"keyed-writes", "Pipelined writes with idempotency keys", "one channel, 256 in flight", "writes/s", ackedPerSecond},
	{"pipelined-writes", "Pipelined writes", "one channel, 256 in flight", "writes/s", ackedPerSecond},
	{"cas-256", "Compare-and-set", "256 clients, one key each", "writes/s", ackedPerSecond},
	{"tls-large-channel", "TLS fan-out", "1,000 subscribers, 10 messages/s", "deliveries/CPU-second", deliveriesPerCPUSecond},
	{"tls-saturated-fanout", "Saturated TLS fan-out", "1,000 subscribers, 64 in flight", "deliveries/CPU-second", deliveriesPerCPUSecond},
}

var chartNotes = []string{
	"Longer is better. Each case has its own scale. Medians, with 128-byte messages and all processes on one machine.",
	"Accord, NATS and etcd run three nodes and fsync each write on a majority. CPU time is the sum of all nodes.",
	"Centrifugo runs as one process and stores nothing durably.",
}

func isCharted(c Case) bool {
	return slices.ContainsFunc(panels, func(p panel) bool { return p.caseName == c.Name })
}

// Chart returns an SVG bar chart of the medians. It omits the panels whose cases did not run.
func (t Table) Chart(cases []Case, systems []System) []byte {
	var drawing canvas
	for _, p := range panels {
		index := slices.IndexFunc(cases, func(c Case) bool { return c.Name == p.caseName })
		if index < 0 {
			continue
		}
		var bars []bar
		for _, system := range systems {
			if system.Supports(cases[index]) {
				median, _, _ := t.summarize(cases[index], system, p.figure)
				_, isAccord := system.(Accord)
				bars = append(bars, bar{system.Name(), median, isAccord})
			}
		}
		drawing.drawPanel(p, bars)
	}
	for _, note := range chartNotes {
		drawing.y += 17
		fmt.Fprintf(&drawing.body, `<text y="%d" font-size="12">%s</text>`+"\n", drawing.y, html.EscapeString(note))
	}
	return fmt.Appendf(nil, `<svg xmlns="http://www.w3.org/2000/svg" width="%[1]d" height="%[2]d" viewBox="0 0 %[1]d %[2]d" role="img"
 font-family="-apple-system, 'Segoe UI', Helvetica, Arial, sans-serif" font-size="14" fill="%[3]s">
<title>Benchmark results of Accord and other systems</title>
%[4]s</svg>
`, chartWidth, drawing.y+8, textColor, &drawing.body)
}

type bar struct {
	system   string
	value    float64
	isAccord bool
}

// canvas collects SVG elements from top to bottom.
type canvas struct {
	body bytes.Buffer
	y    int // baseline of the last line
}

func (c *canvas) drawPanel(p panel, bars []bar) {
	c.y += lineHeight
	fmt.Fprintf(&c.body, `<text y="%d"><tspan font-size="16" font-weight="700">%s</tspan><tspan dx="10">%s</tspan></text>`+"\n",
		c.y, html.EscapeString(p.title), html.EscapeString(p.load))
	c.y += 4
	var longest float64
	for _, b := range bars {
		longest = max(longest, b.value)
	}
	for _, b := range bars {
		c.y += lineHeight
		width := max(1, int(math.Round(b.value/longest*barWidthMax)))
		color, style := peerColor, ""
		if b.isAccord {
			color, style = accordColor, fmt.Sprintf(` fill="%s" font-weight="700"`, accordColor)
		}
		fmt.Fprintf(&c.body, `<text x="%d" y="%d" text-anchor="end"%s>%s</text>`+"\n", barLeft-10, c.y, style, html.EscapeString(b.system))
		fmt.Fprintf(&c.body, `<rect x="%d" y="%d" width="%d" height="%d" rx="2" fill="%s"/>`+"\n", barLeft, c.y-barHeight+3, width, barHeight, color)
		fmt.Fprintf(&c.body, `<text x="%d" y="%d"><tspan%s>%s</tspan> %s</text>`+"\n", barLeft+width+8, c.y, style, rounded(b.value), html.EscapeString(p.unit))
	}
	c.y += panelGap
}

// rounded formats a value with three significant digits and thousands separators.
func rounded(value float64) string {
	step := math.Pow(10, max(0, math.Floor(math.Log10(value))-2))
	digits := strconv.FormatFloat(math.Round(value/step)*step, 'f', 0, 64)
	for at := len(digits) - 3; at > 0; at -= 3 {
		digits = digits[:at] + "," + digits[at:]
	}
	return digits
}
