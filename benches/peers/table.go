package main

import (
	"fmt"
	"io"
	"slices"
)

// Table has the results of each case and system.
type Table map[string][]Result

func key(c Case, system System) string { return c.Name + " " + system.Name() }

// Add takes one round's result.
func (t Table) Add(c Case, system System, result Result) {
	t[key(c, system)] = append(t[key(c, system)], result)
}

// Print writes medians and ranges in Markdown.
func (t Table) Print(to io.Writer, cases []Case, systems []System) {
	fmt.Fprintln(to, "| case | system | acked/s | server µs/ack | p50 ms | p99 ms |")
	fmt.Fprintln(to, "| ---- | ------ | ------- | ------------- | ------ | ------ |")
	for _, c := range cases {
		for _, system := range systems {
			if !system.Supports(c) {
				continue
			}
			results := t[key(c, system)]
			column := func(format string, figure func(Result) float64) string {
				figures := make([]float64, len(results))
				for i, result := range results {
					figures[i] = figure(result)
				}
				slices.Sort(figures)
				middle := (figures[(len(figures)-1)/2] + figures[len(figures)/2]) / 2
				return fmt.Sprintf(format+" ("+format+"–"+format+")", middle, figures[0], figures[len(figures)-1])
			}
			fmt.Fprintf(to, "| %s | %s | %s | %s | %s | %s |\n", c.Name, system.Name(),
				column("%.0f", func(r Result) float64 { return r.AckedPerSecond }),
				column("%.1f", func(r Result) float64 { return r.ServerMicros }),
				column("%.2f", func(r Result) float64 { return r.P50.Seconds() * 1000 }),
				column("%.2f", func(r Result) float64 { return r.P99.Seconds() * 1000 }))
		}
	}
}
