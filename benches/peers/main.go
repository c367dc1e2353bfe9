// Peers measures other replicated logs in the way of `accord bench`, in turns with it: three nodes
// and the load share this machine, every write is synced to a majority's disks, messages have 128
// bytes. It makes its clusters itself and removes their data.
//
// The peers get what favours them: no socket checks what it receives, and single-sender has no receiver.
//
// The compare-and-set cases run Accord and etcd under the same load generator. Each client updates
// its own key on the condition that the key still has the version of the client's last write.
package main

import (
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Result is what one case had in one round.
type Result struct {
	AckedPerSecond float64
	ServerMicros   float64 // processor time of all nodes for an acknowledged message
	P50, P99       time.Duration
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
	measured := flag.Duration("measured", 10*time.Second, "time to measure each case")
	flag.Usage = func() {
		fmt.Fprintln(flag.CommandLine.Output(), "usage: peers [flags] [CASE]...")
		fmt.Fprintln(flag.CommandLine.Output(), "cases:", caseList())
		fmt.Fprintln(flag.CommandLine.Output(), "`accord bench --help` describes those with a letter. The cas cases are compare-and-set on")
		fmt.Fprintln(flag.CommandLine.Output(), "one key per client. Each client has its own connection, or shares one of four if pipelined.")
		flag.PrintDefaults()
	}
	flag.Parse()

	cases, err := casesNamed(flag.Args())
	if err != nil {
		log.Fatal(err)
	}
	if *rounds < 1 || *measured < time.Second {
		log.Fatal("-rounds must be at least 1, and -measured at least 1s")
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
	}
	table := Table{}
	for round := range *rounds {
		for _, c := range cases {
			for turn := range systems {
				system := systems[(turn+round)%len(systems)]
				if !system.Supports(c) {
					continue
				}
				result, err := measure(system, c, *data, *measured)
				if err != nil {
					log.Fatalf("%s, case %s: %v", system.Name(), c.Name, err)
				}
				log.Printf("round %d, case %s, %s: %.0f/s", round+1, c.Name, system.Name(), result.AckedPerSecond)
				table.Add(c, system, result)
			}
		}
	}
	table.Print(os.Stdout, cases, systems)
}

func measure(system System, c Case, data string, measured time.Duration) (Result, error) {
	dir, err := os.MkdirTemp(data, "accord-peers-")
	if err != nil {
		return Result{}, err
	}
	defer os.RemoveAll(dir)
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
