package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// startWithin bounds how long a cluster may take until it can be written to.
const startWithin = time.Minute

// Peer is a system whose three nodes this program starts and loads.
type Peer struct {
	name   string
	binary string
	kind   func() kind
}

// kind knows one system's arguments and client. It is made anew for each cluster.
type kind interface {
	// arguments of node i of a cluster; it may write files to the node's directory.
	arguments(i int, dir string, clients, peers [nodes]string) ([]string, error)
	// close ends all connections.
	close()
}

// logKind is a kind that runs the cases of `accord bench`.
type logKind interface {
	// open creates channels. It fails while the cluster is starting.
	open(clients [nodes]string, count int) ([]Channel, error)
}

// storeKind is a kind that runs the compare-and-set cases.
type storeKind interface {
	// openStore fails while the cluster is starting.
	openStore(clients [nodes]string) (Store, error)
}

// queueKind is a kind that runs only cases with a worker.
type queueKind interface {
	supports(c Case) bool
	// openQueue fails while the cluster is starting.
	openQueue(clients [nodes]string, count int) (Queue, error)
}

func (p Peer) Name() string { return p.name }

func (p Peer) Supports(c Case) bool {
	if kind, isQueue := p.kind().(queueKind); isQueue {
		return kind.supports(c)
	}
	_, hasStore := p.kind().(storeKind)
	_, hasKeys := p.kind().(*nats)
	return !c.IsFanOut() && !c.IsQueue() && (hasStore || !c.IsCompareAndSet) && (hasKeys || !c.IsKeyed)
}

func (p Peer) Measure(c Case, dir string, measured time.Duration) (Result, error) {
	clients, peers, err := freeAddresses()
	if err != nil {
		return Result{}, err
	}
	kind := p.kind()
	var started []*exec.Cmd
	defer func() {
		kind.close()
		kill(started)
	}()
	for i := range nodes {
		own := filepath.Join(dir, strconv.Itoa(i))
		if err := os.Mkdir(own, 0o755); err != nil {
			return Result{}, err
		}
		arguments, err := kind.arguments(i, own, clients, peers)
		if err != nil {
			return Result{}, err
		}
		node := command(p.binary, arguments...)
		if err := node.Start(); err != nil {
			return Result{}, err
		}
		started = append(started, node)
	}

	var channels []Channel
	var store Store
	var queue Queue
	err = eventually(func() (err error) {
		if err = listening(clients); err != nil {
			return err
		}
		switch {
		case c.IsCompareAndSet:
			store, err = kind.(storeKind).openStore(clients)
		case c.IsQueue():
			queue, err = kind.(queueKind).openQueue(clients, c.Channels)
		default:
			channels, err = kind.(logKind).open(clients, c.Channels)
		}
		return err
	})
	if err != nil {
		return Result{}, fmt.Errorf("the cluster did not start: %w", err)
	}
	used := func() (time.Duration, error) { return processorTime(started) }
	switch {
	case c.IsCompareAndSet:
		return loadStore(c, store, measured, used)
	case c.IsDrain():
		return loadDrain(c, queue, used)
	case c.IsWaiting:
		return loadWaiting(c, queue, measured, used)
	}
	return load(c, channels, measured, used)
}

// command is a program that does not outlive this one.
func command(binary string, arguments ...string) *exec.Cmd {
	command := exec.Command(binary, arguments...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM}
	return command
}

func kill(processes []*exec.Cmd) {
	for _, process := range processes {
		process.Process.Kill()
		process.Wait()
	}
}

// eventually repeats an attempt until it succeeds, for as long as a cluster may take to start.
func eventually(attempt func() error) error {
	for deadline := time.Now().Add(startWithin); ; time.Sleep(100 * time.Millisecond) {
		if err := attempt(); err == nil || time.Now().After(deadline) {
			return err
		}
	}
}

func listening(addresses [nodes]string) error {
	for _, address := range addresses {
		connection, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		connection.Close()
	}
	return nil
}

// freeAddresses returns one for clients and one for peers of each node, which nobody used a moment ago.
func freeAddresses() (clients, peers [nodes]string, err error) {
	for i := range nodes * 2 {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return clients, peers, err
		}
		defer listener.Close()
		if i < nodes {
			clients[i] = listener.Addr().String()
		} else {
			peers[i-nodes] = listener.Addr().String()
		}
	}
	return clients, peers, nil
}

// processorTime is what processes have used so far, in user mode and in the kernel.
func processorTime(processes []*exec.Cmd) (time.Duration, error) {
	var sum time.Duration
	for _, process := range processes {
		used, err := cpuClock(process.Process.Pid)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// cpuClock reads the CPU-time clock of a process. /proc has the same total in steps of 10 ms, which
// is too coarse for a short run at a low rate.
func cpuClock(pid int) (time.Duration, error) {
	var used unix.Timespec
	// This is the clock id that clock_getcpuclockid(3) returns on Linux.
	if err := unix.ClockGettime(int32(^pid<<3|2), &used); err != nil {
		return 0, fmt.Errorf("CPU time of process %d: %w", pid, err)
	}
	return time.Duration(used.Nano()), nil
}
