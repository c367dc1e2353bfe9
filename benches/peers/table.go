package main

import (
	"crypto/tls"
	"fmt"
	"io"
	"slices"
	"strings"
)

const fanOutNote = `
Centrifugo is one process with its memory broker, and stores nothing durably. Accord is three nodes,
and fsyncs each message on a majority before it acknowledges or delivers it. Accord's CPU time is the
sum of the three nodes. Both use JSON over WebSocket, TLS 1.3 with %s,
and the same load generator. Client cores is the CPU usage of that generator.
"1 thread" is GOMAXPROCS=1, with which Centrifugo combines more messages in a frame.
`

// Table has the results of each case and system.
type Table map[string][]Result

type column struct {
	heading string
	format  string
	figure  func(Result) float64
}

var writeColumns = []column{
	{"acked/s", "%.0f", ackedPerSecond},
	{"server µs/ack", "%.1f", func(r Result) float64 { return r.ServerMicros }},
	{"p50 ms", "%.2f", func(r Result) float64 { return r.P50.Seconds() * 1000 }},
	{"p99 ms", "%.2f", func(r Result) float64 { return r.P99.Seconds() * 1000 }},
}

var fanOutColumns = []column{
	{"deliveries/CPU-s", "%.0f", deliveriesPerCPUSecond},
	{"deliveries/s", "%.0f", func(r Result) float64 { return r.DeliveriesPerSecond }},
	{"delivery p50 ms", "%.2f", func(r Result) float64 { return r.DeliveryP50.Seconds() * 1000 }},
	{"delivery p99 ms", "%.2f", func(r Result) float64 { return r.DeliveryP99.Seconds() * 1000 }},
	{"ack p50 ms", "%.2f", func(r Result) float64 { return r.P50.Seconds() * 1000 }},
	{"ack p99 ms", "%.2f", func(r Result) float64 { return r.P99.Seconds() * 1000 }},
	{"server cores", "%.2f", func(r Result) float64 { return r.ServerCores }},
	{"client cores", "%.2f", func(r Result) float64 { return r.ClientCores }},
}

func ackedPerSecond(r Result) float64 { return r.AckedPerSecond }

func deliveriesPerCPUSecond(r Result) float64 { return r.DeliveriesPerCPUSecond }

func key(c Case, system System) string { return c.Name + " " + system.Name() }

// Add takes one round's result.
func (t Table) Add(c Case, system System, result Result) {
	t[key(c, system)] = append(t[key(c, system)], result)
}

// Print writes medians and ranges in Markdown. The drain and fan-out cases get tables of their own.
func (t Table) Print(to io.Writer, cases []Case, systems []System) {
	separator := ""
	printTable := func(columns []column, belongs func(Case) bool) {
		if chosen := slices.DeleteFunc(slices.Clone(cases), func(c Case) bool { return !belongs(c) }); len(chosen) > 0 {
			fmt.Fprint(to, separator)
			t.printColumns(to, columns, chosen, systems)
			separator = "\n"
		}
	}
	printTable(writeColumns, func(c Case) bool { return !c.IsFanOut() && !c.IsDrain() })
	printTable(writeColumns[:2], Case.IsDrain)
	printTable(fanOutColumns, Case.IsFanOut)
	if slices.ContainsFunc(cases, Case.IsFanOut) {
		fmt.Fprintf(to, fanOutNote, tls.CipherSuiteName(cipherSuite))
	}
}

func (t Table) printColumns(to io.Writer, columns []column, cases []Case, systems []System) {
	printRow := func(cells []string) { fmt.Fprintf(to, "| %s |\n", strings.Join(cells, " | ")) }
	headings := []string{"case", "system"}
	for _, column := range columns {
		headings = append(headings, column.heading)
	}
	var rules []string
	for _, heading := range headings {
		rules = append(rules, strings.Repeat("-", len([]rune(heading))))
	}
	printRow(headings)
	printRow(rules)
	for _, c := range cases {
		for _, system := range systems {
			if !system.Supports(c) {
				continue
			}
			cells := []string{c.Name, system.Name()}
			for _, column := range columns {
				median, least, most := t.summarize(c, system, column.figure)
				cells = append(cells, fmt.Sprintf(column.format+" ("+column.format+"–"+column.format+")", median, least, most))
			}
			printRow(cells)
		}
	}
}

// summarize returns the median and the range of a figure over all rounds.
func (t Table) summarize(c Case, system System, figure func(Result) float64) (median, least, most float64) {
	var figures []float64
	for _, result := range t[key(c, system)] {
		figures = append(figures, figure(result))
	}
	slices.Sort(figures)
	return (figures[(len(figures)-1)/2] + figures[len(figures)/2]) / 2, figures[0], figures[len(figures)-1]
}
