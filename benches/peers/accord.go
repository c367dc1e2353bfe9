package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// Accord runs `accord bench`. In the compare-and-set and fan-out cases, it gets the same load
// generator as the other systems.
type Accord struct{ binary string }

func (Accord) Name() string { return "Accord" }

func (Accord) Supports(c Case) bool { return !c.IsQueue() }

func (a Accord) Measure(c Case, dir string, measured time.Duration) (Result, error) {
	if c.IsFanOut() {
		return a.measureFanOut(c, dir, measured)
	}
	if c.IsCompareAndSet {
		return Peer{a.Name(), a.binary, func() kind { return &accordState{} }}.Measure(c, dir, measured)
	}
	results := filepath.Join(dir, "results.jsonl")
	seconds := strconv.Itoa(int(measured.Seconds()))
	bench := command(a.binary, "bench", c.Letter, "--rounds", "1", "--seconds", seconds, "--data-dir", dir, "--json", results)
	if output, err := bench.CombinedOutput(); err != nil {
		return Result{}, fmt.Errorf("%w\n%s", err, output)
	}
	file, err := os.Open(results)
	if err != nil {
		return Result{}, err
	}
	defer file.Close()
	line, err := bufio.NewReader(file).ReadBytes('\n')
	if err != nil {
		return Result{}, err
	}
	var told struct {
		AckedPerS            float64 `json:"acked_per_s"`
		ServerUsPerAck       float64 `json:"server_us_per_ack"`
		AckP50Ms             float64 `json:"ack_p50_ms"`
		AckP99Ms             float64 `json:"ack_p99_ms"`
		DeliveryOtherNodeP50 float64 `json:"delivery_other_node_p50_ms"`
		DeliveryOtherNodeP99 float64 `json:"delivery_other_node_p99_ms"`
	}
	if err := json.Unmarshal(line, &told); err != nil {
		return Result{}, err
	}
	p50, p99 := told.AckP50Ms, told.AckP99Ms
	if c.Readers > 0 {
		p50, p99 = told.DeliveryOtherNodeP50, told.DeliveryOtherNodeP99
	}
	milliseconds := func(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }
	return Result{AckedPerSecond: told.AckedPerS, ServerMicros: told.ServerUsPerAck, P50: milliseconds(p50), P99: milliseconds(p99)}, nil
}
