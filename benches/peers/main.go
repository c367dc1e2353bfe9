// Peers measures other replicated logs in the way of `accord bench`, in turns with it: three nodes
// and the load share this machine, every write is synced to a majority's disks, messages have 128
// bytes. It makes its clusters itself and removes their data.
//
// The peers get what favours them: no socket checks what it receives, and single-sender has no receiver.
//
// In keyed-writes, each message has a random key: a nonce in Accord, and Nats-Msg-Id in NATS.
//
// The compare-and-set cases run Accord and etcd under the same load generator. Each client updates
// its own key on the condition that the key still has the version of the client's last write.
//
// In the drain cases and waiting-worker, a worker receives and acknowledges messages through a durable
// subscription in Accord, and through a pull consumer with three replicas in NATS.
//
// The fan-out cases run Accord and Centrifugo over TLS under the same load generator. There, every
// subscriber checks what it receives. Centrifugo is one process, and stores nothing durably.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Result is what one case had in one round.
type Result struct {
	AckedPerSecond float64
	ServerMicros   float64 // processor time of all nodes for an acknowledged message
	P50, P99       time.Duration
	FanOut
}

// System is a program that is measured.
type System interface {
	Name() string
	Supports(c Case) bool
	// Measure runs a case on a new cluster whose data is in dir, for a time that begins two seconds
	// after the load.
	Measure(c Case, dir string, measured time.Duration) (Result, error)
}

func main() {
	log.SetFlags(0)
	accord := flag.String("accord", "accord", "the accord binary to measure")
	data := flag.String("data-dir", os.TempDir(), "directory for the clusters' data, on the disk that you want to measure")
	rounds := flag.Int("rounds", 3, "number of rounds")
	measured := flag.Duration("measured", 3*time.Second, "time to measure each case, after 2s of warm-up")
	backlog := flag.Int("backlog", backlogDefault, "number of messages in the drain cases")
	chart := flag.String("chart", "", "also write an SVG bar chart of the main cases to this `file`")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(), "usage: peers [flags] [CASE]...")
		fmt.Fprintln(flag.CommandLine.Output(), "cases:", caseList())
		fmt.Fprintln(flag.CommandLine.Output(), "`accord bench --help` describes those with a letter. The cas cases are compare-and-set on")
		fmt.Fprintln(flag.CommandLine.Output(), "one key per client. Each client has its own connection, or shares one of four if pipelined.")
		fmt.Fprintln(flag.CommandLine.Output(), "The drain cases and waiting-worker compare a subscription with a NATS pull consumer.")
		fmt.Fprintln(flag.CommandLine.Output(), "The tls cases compare fan-out to 1,000 subscribers over TLS with Centrifugo.")
		flag.PrintDefaults()
	}
	flag.Parse()

	cases, err := casesNamed(flag.Args())
	if err != nil {
		log.Fatal(err)
	}
	if *rounds < 1 || *backlog < 1 || *measured < time.Second {
		log.Fatal("-rounds and -backlog must be at least 1, and -measured at least 1s")
	}
	for i := range cases {
		if cases[i].IsDrain() {
			cases[i].Backlog = *backlog
		}
	}
	if *chart != "" && !slices.ContainsFunc(cases, isCharted) {
		log.Fatal("-chart shows none of these cases")
	}
	self, err := os.Executable()
	if err != nil {
		log.Fatal(err)
	}
	servers := filepath.Dir(self)
	systems := []System{
		Accord{*accord},
		Peer{"NATS JetStream", filepath.Join(servers, "nats-server"), func() kind { return &nats{} }},
		Peer{"etcd", filepath.Join(servers, "server"), func() kind { return &etcd{} }},
		Peer{"Accord, worker", *accord, func() kind { return &accordQueue{} }},
		Peer{"Accord, socket", *accord, func() kind { return &accordQueue{isSocket: true} }},
		Peer{"NATS, AckExplicit", filepath.Join(servers, "nats-server"), func() kind { return &natsQueue{isExplicit: true} }},
		Peer{"NATS, AckAll", filepath.Join(servers, "nats-server"), func() kind { return &natsQueue{} }},
		Centrifugo{binary: filepath.Join(servers, "centrifugo"), accord: *accord},
		Centrifugo{binary: filepath.Join(servers, "centrifugo"), accord: *accord, isSingleThreaded: true},
	}
	table := Table{}
	for round := range *rounds {
		for _, c := range cases {
			supporting := slices.DeleteFunc(slices.Clone(systems), func(s System) bool { return !s.Supports(c) })
			for turn := range supporting {
				system := supporting[(turn+round)%len(supporting)]
				result, err := measure(system, c, *data, *measured)
				if err != nil {
					log.Fatalf("%s, case %s: %v", system.Name(), c.Name, err)
				}
				figure := fmt.Sprintf("%.0f/s", result.AckedPerSecond)
				if c.IsFanOut() {
					figure = fmt.Sprintf("%.0f deliveries per CPU-second", result.DeliveriesPerCPUSecond)
				}
				log.Printf("round %d, case %s, %s: %s", round+1, c.Name, system.Name(), figure)
				table.Add(c, system, result)
			}
		}
	}
	table.Print(os.Stdout, cases, systems)
	if *chart != "" {
		if err := os.WriteFile(*chart, table.Chart(cases, systems), 0o644); err != nil {
			log.Fatal(err)
		}
	}
}

func measure(system System, c Case, data string, measured time.Duration) (Result, error) {
	dir, err := os.MkdirTemp(data, "accord-peers-")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(dir)
	// Servers resolve a relative path against their own working or configuration directory.
	if dir, err = filepath.Abs(dir); err != nil {
		return Result{}, err
	}
	return system.Measure(c, dir, measured)
}

func caseList() string {
	var names []string
	for _, c := range allCases {
		if c.Letter == "" {
			names = append(names, c.Name)
		} else {
			names = append(names, fmt.Sprintf("%s (%s)", c.Name, c.Letter))
		}
	}
	return strings.Join(names, ", ")
}

func casesNamed(names []string) ([]Case, error) {
	if len(names) == 0 {
		return allCases, nil
	}
	var chosen []Case
	for _, name := range names {
		found := false
		for _, c := range allCases {
			if wanted := strings.ToLower(name); wanted == c.Name || (wanted == c.Letter && wanted != "") {
				chosen, found = append(chosen, c), true
			}
		}
		if !found {
			return nil, fmt.Errorf("unknown case %q: expected one of %s", name, caseList())
		}
	}
	return chosen, nil
}
