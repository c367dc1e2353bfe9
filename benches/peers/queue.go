package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	backlogDefault = 200000
	// publishWindow is the number of messages in flight per channel while a backlog is stored.
	publishWindow = 100
	// pullMax is the number of messages that a worker asks for at once. It is Accord's limit.
	pullMax = 10000
	// workWithin bounds a worker's run.
	workWithin = 5 * time.Minute
)

// Queue is a set of channels with one durable subscription, which exists before their first message.
type Queue interface {
	// Leader is the node that leads the first channel.
	Leader() int
	// Publish sends messages through the leader, and waits for their acknowledgements. Calls for one
	// channel must not overlap.
	Publish(channel, count int, text []byte) error
	// Work receives and acknowledges messages through a node, until handle returns true. It does not
	// wait for one acknowledgement before it receives more, but returns only when the last is stored.
	Work(run context.Context, node int, handle func(text []byte) (isLast bool)) error
}

// loadDrain stores a backlog, and times one worker until it has acknowledged all of it.
func loadDrain(c Case, queue Queue, processorTime func() (time.Duration, error)) (Result, error) {
	each := max(1, c.Backlog/c.Channels)
	failures := make([]error, c.Channels)
	var filling sync.WaitGroup
	for channel := range c.Channels {
		filling.Go(func() { failures[channel] = queue.Publish(channel, each, messageText(0, 0)) })
	}
	filling.Wait()
	if err := cmp.Or(failures...); err != nil {
		return Result{}, fmt.Errorf("storing the backlog: %w", err)
	}
	// The followers catch up meanwhile.
	time.Sleep(warmUp)

	run, cancel := context.WithTimeout(context.Background(), workWithin)
	defer cancel()
	total, received := each*c.Channels, 0
	before, errBefore := processorTime()
	begin := time.Now()
	err := queue.Work(run, queue.Leader(), func([]byte) bool {
		received++
		return received == total
	})
	took := time.Since(begin)
	after, errAfter := processorTime()
	return Result{
		AckedPerSecond: float64(total) / took.Seconds(),
		ServerMicros:   float64((after - before).Microseconds()) / float64(total),
	}, errors.Join(err, errBefore, errAfter)
}

// loadWaiting times each message from its send until a worker on another node has it.
func loadWaiting(c Case, queue Queue, measured time.Duration, processorTime func() (time.Duration, error)) (Result, error) {
	begin := time.Now()
	received := &tally{span: spanAfterWarmUp(begin, measured)}
	run, cancel := context.WithTimeout(context.Background(), measured+workWithin)
	defer cancel()
	var isOver atomic.Bool
	worked, sent := make(chan error, 1), make(chan error, 1)
	go func() {
		worked <- queue.Work(run, (queue.Leader()+1)%nodes, func(text []byte) bool {
			received.done(begin.Add(time.Duration(decimal(text[1+fieldDigits:][:fieldDigits]))))
			return isOver.Load()
		})
		cancel()
	}()
	go func() {
		var err error
		// The actual time of the send, because the error of a sleep would exceed the latency.
		for tick := time.Tick(c.Every); err == nil && run.Err() == nil; <-tick {
			err = queue.Publish(0, 1, messageText(0, time.Since(begin)))
		}
		sent <- err
		cancel()
	}()
	used, err := received.span.usage(processorTime)
	isOver.Store(true)
	if err := errors.Join(err, <-sent, <-worked); err != nil {
		return Result{}, err
	}
	return result(received, received, used)
}
