package main

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"
)

const (
	messageBytes = 128
	warmUp       = 2 * time.Second
	nodes        = 3
	writeWithin  = time.Minute
)

// Case is a case of `accord bench`, a compare-and-set case, a case with a worker or a fan-out case.
type Case struct {
	Name     string
	Letter   string // an alias of the name, for the cases of `accord bench`
	Channels int
	Senders  int           // on each channel, with a connection each
	InFlight int           // of each sender, when it has no rate
	Every    time.Duration // between the messages of a sender with a rate
	Readers  int           // on each node; then the time is that until receipt on another one
	// IsKeyed gives each message a random key, by which the system detects a repeat.
	IsKeyed bool
	// IsCompareAndSet makes each write in flight a client that updates its own key.
	IsCompareAndSet bool
	// Subscribers makes a fan-out case: one publisher and this many subscribers, over TLS.
	// InFlight then also applies to a publisher with a rate.
	Subscribers int
	// Backlog makes a drain case: one worker acknowledges this many stored messages.
	Backlog int
	// IsWaiting times each message until a waiting worker has it.
	IsWaiting bool
}

func (c Case) IsDrain() bool { return c.Backlog > 0 }

func (c Case) IsQueue() bool { return c.IsDrain() || c.IsWaiting }

func (c Case) IsFanOut() bool { return c.Subscribers > 0 }

var allCases = []Case{
	{Name: "single-sender", Letter: "a", Channels: 1, Senders: 1, InFlight: 1},
	{Name: "pipelined-writes", Letter: "f", Channels: 1, Senders: 4, InFlight: 64},
	{Name: "keyed-writes", Letter: "r", Channels: 1, Senders: 4, InFlight: 64, IsKeyed: true},
	{Name: "pipelined-channels", Letter: "g", Channels: 100, Senders: 1, InFlight: 8},
	{Name: "small-channel", Letter: "j", Channels: 1, Senders: 1, Every: 2 * time.Millisecond, Readers: 2},
	{Name: "cas-1", Senders: 1, InFlight: 1, IsCompareAndSet: true},
	{Name: "cas-256", Senders: 256, InFlight: 1, IsCompareAndSet: true},
	{Name: "cas-256-pipelined", Senders: 4, InFlight: 64, IsCompareAndSet: true},
	{Name: "drain", Channels: 1, Backlog: backlogDefault},
	{Name: "drain-channels", Channels: 100, Backlog: backlogDefault},
	{Name: "waiting-worker", Channels: 1, Every: 10 * time.Millisecond, IsWaiting: true},
	{Name: "tls-large-channel", Subscribers: 1000, InFlight: 64, Every: 100 * time.Millisecond},
	{Name: "tls-saturated-fanout", Subscribers: 1000, InFlight: 64},
}

// Channel is an ordered log with a leader.
type Channel interface {
	Leader() int
	// Connect opens a connection to a node. What it returns sends a message and waits until it is
	// acknowledged; any number of calls may be under way.
	Connect(node int) (func(message []byte) error, error)
	// Subscribe hears of each message through a node.
	Subscribe(node int, heard func(message []byte)) error
}

// KeyedChannel is a Channel that detects repeats.
type KeyedChannel interface {
	// ConnectKeyed is like Connect, and each message gets a new key.
	ConnectKeyed(node int) (func(message []byte) error, error)
}

// randomKey returns four 32-bit words in base 36, like Accord's JavaScript client.
func randomKey() string {
	key := make([]byte, 0, 32)
	for range 4 {
		key = append(strconv.AppendUint(key, uint64(rand.Uint32()), 36), '-')
	}
	return string(key[:len(key)-1])
}

// span is the part of a run that counts.
type span struct{ from, to time.Time }

func spanAfterWarmUp(begin time.Time, measured time.Duration) span {
	return span{begin.Add(warmUp), begin.Add(warmUp + measured)}
}

// usage waits until the span ends, and returns the CPU time that the servers used during it.
func (s span) usage(processorTime func() (time.Duration, error)) (time.Duration, error) {
	time.Sleep(time.Until(s.from))
	before, errBefore := processorTime()
	time.Sleep(time.Until(s.to))
	after, errAfter := processorTime()
	return after - before, errors.Join(errBefore, errAfter)
}

func (s span) holds(at time.Time) bool { return !at.Before(s.from) && at.Before(s.to) }

// tally collects how long messages took, those that were done within the span.
type tally struct {
	span span
	mu   sync.Mutex
	took []time.Duration
}

func (t *tally) done(since time.Time) {
	now := time.Now()
	if t.span.holds(now) {
		t.mu.Lock()
		t.took = append(t.took, now.Sub(since))
		t.mu.Unlock()
	}
}

// load puts a case on channels, and reads the servers' processor time where the span begins and ends.
func load(c Case, channels []Channel, measured time.Duration, processorTime func() (time.Duration, error)) (Result, error) {
	var senders []func(message []byte) error
	for i, channel := range channels {
		connect := channel.Connect
		if c.IsKeyed {
			connect = channel.(KeyedChannel).ConnectKeyed
		}
		for s := range c.Senders {
			// The first is on its leader's node, the others go round: of many one in three is.
			publish, err := connect((channels[0].Leader() + i + s) % nodes)
			if err != nil {
				return Result{}, err
			}
			senders = append(senders, publish)
		}
	}

	acked, received := &tally{}, &tally{}
	for _, channel := range channels {
		for reader := range c.Readers * nodes {
			node := reader % nodes
			heard := func(message []byte) {
				if node != channel.Leader() {
					received.done(time.Unix(0, int64(binary.LittleEndian.Uint64(message))))
				}
			}
			if err := channel.Subscribe(node, heard); err != nil {
				return Result{}, err
			}
		}
	}

	begin := time.Now()
	counted := spanAfterWarmUp(begin, measured)
	acked.span, received.span = counted, counted
	failures := make(chan error, 1)
	var running sync.WaitGroup
	send := func(publish func([]byte) error, due time.Time) bool {
		message := make([]byte, messageBytes)
		binary.LittleEndian.PutUint64(message, uint64(due.UnixNano()))
		if err := publish(message); err != nil {
			select {
			case failures <- err:
			default:
			}
			return false
		}
		acked.done(due)
		return true
	}
	for _, publish := range senders {
		for range c.InFlight {
			running.Go(func() {
				for time.Now().Before(counted.to) && send(publish, time.Now()) {
				}
			})
		}
		if c.Every > 0 {
			running.Go(func() {
				for due := begin; due.Before(counted.to); due = due.Add(c.Every) {
					time.Sleep(time.Until(due))
					running.Go(func() { send(publish, due) })
				}
			})
		}
	}

	used, err := counted.usage(processorTime)
	running.Wait()
	select {
	case err := <-failures:
		return Result{}, fmt.Errorf("a message was refused: %w", err)
	default:
	}
	if err != nil {
		return Result{}, err
	}
	if c.Readers > 0 {
		return result(acked, received, used)
	}
	return result(acked, acked, used)
}

// result takes the rate from acked, and the latencies from timed.
func result(acked, timed *tally, used time.Duration) (Result, error) {
	timed.mu.Lock()
	defer timed.mu.Unlock()
	if len(timed.took) == 0 || len(acked.took) == 0 {
		return Result{}, errors.New("no message came through")
	}
	slices.Sort(timed.took)
	count := float64(len(acked.took))
	return Result{
		AckedPerSecond: count / acked.span.to.Sub(acked.span.from).Seconds(),
		ServerMicros:   float64(used.Microseconds()) / count,
		P50:            timed.took[len(timed.took)/2],
		P99:            timed.took[len(timed.took)*99/100],
	}, nil
}
