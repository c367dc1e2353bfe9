package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"
)

const (
	// backlogMax bounds how many messages the publisher may be ahead of the slowest subscriber.
	// Neither server delays acknowledgements for slow subscribers, so the queues would otherwise
	// grow without limit. This many messages fit in Centrifugo's default client queue of 1 MiB.
	backlogMax = 1024
	// saturatedSampling is the number of deliveries per latency sample if the case has no fixed rate.
	saturatedSampling = 64
	// drainWithin bounds the wait for the last deliveries. After that they count as missing.
	drainWithin = 10 * time.Second
)

// FanOut is the part of a Result that only the fan-out cases have.
type FanOut struct {
	DeliveriesPerSecond      float64
	DeliveriesPerCPUSecond   float64 // of all server processes, in user mode and in the kernel
	DeliveryP50, DeliveryP99 time.Duration
	ServerCores, ClientCores float64 // CPU time divided by the measured time
}

// pushServer is a running system with one channel, which clients reach by WebSocket over TLS.
type pushServer interface {
	// dialSubscriber returns a socket that receives all later messages.
	dialSubscriber(index int) (*pushSocket, error)
	// dialPublisher returns a socket that receives one response per message, in order.
	dialPublisher() (*pushSocket, error)
	// publishFrame encodes a message. The text needs no escaping in JSON.
	publishFrame(number int64, text []byte) []byte
	isAck(response []byte) bool
}

// loadFanOut runs a fan-out case. It fails unless every subscriber receives every message once and in order.
func loadFanOut(c Case, server pushServer, processes []*exec.Cmd, measured time.Duration) (Result, error) {
	var sockets []*pushSocket
	var readers sync.WaitGroup
	stop := func() {
		for _, socket := range sockets {
			socket.close()
		}
		readers.Wait()
	}
	defer stop()
	for index := range c.Subscribers {
		socket, err := server.dialSubscriber(index)
		if err != nil {
			return Result{}, fmt.Errorf("subscriber %d: %w", index, err)
		}
		sockets = append(sockets, socket)
	}
	publishing, err := server.dialPublisher()
	if err != nil {
		return Result{}, fmt.Errorf("publisher: %w", err)
	}
	sockets = append(sockets, publishing)

	begin := time.Now()
	counted := spanAfterWarmUp(begin, measured)
	run, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	delivered := &tally{span: counted}
	audience := make(audience, c.Subscribers)
	for index := range audience {
		audience[index] = &subscriber{index: int64(index), sampling: saturatedSampling, begin: begin, delivered: delivered}
		if c.Every > 0 {
			audience[index].sampling = 1
		}
		readers.Go(func() { fail(fmt.Errorf("subscriber %d: %w", index, sockets[index].read(audience[index].receive))) })
	}
	publisher := newPublisher(c, server, publishing, audience, begin, counted)
	readers.Go(func() { fail(fmt.Errorf("publisher: %w", publishing.read(publisher.receive))) })
	var sending sync.WaitGroup
	sending.Go(func() {
		if err := publisher.send(run); err != nil {
			fail(err)
		}
	})

	before, errBefore := readCountersAt(counted.from, processes, audience)
	after, errAfter := readCountersAt(counted.to, processes, audience)
	timeout := time.AfterFunc(drainWithin, func() {
		fail(fmt.Errorf("messages or acknowledgements are missing %s after the load ended", drainWithin))
		publishing.close() // interrupts a blocked write
	})
	defer timeout.Stop()
	sending.Wait()
	if err := cmp.Or(context.Cause(run), errBefore, errAfter); err != nil {
		return Result{}, err
	}
	stop()
	return fanOutResult(publisher.acked, delivered, before, after)
}

// counters holds the totals at one instant.
type counters struct {
	at                   time.Time
	deliveries           int64
	serverCPU, clientCPU time.Duration
}

func readCountersAt(at time.Time, processes []*exec.Cmd, audience audience) (counters, error) {
	time.Sleep(time.Until(at))
	server, errServer := processorTime(processes)
	client, errClient := cpuClock(os.Getpid())
	return counters{time.Now(), audience.deliveries(), server, client}, errors.Join(errServer, errClient)
}

func fanOutResult(acked, delivered *tally, before, after counters) (Result, error) {
	used := after.serverCPU - before.serverCPU
	total, err := result(acked, acked, used)
	if err != nil {
		return Result{}, err
	}
	if len(delivered.took) == 0 {
		return Result{}, errors.New("no message was delivered in the measured time")
	}
	slices.Sort(delivered.took)
	deliveries, seconds := float64(after.deliveries-before.deliveries), after.at.Sub(before.at).Seconds()
	total.FanOut = FanOut{
		DeliveriesPerSecond:    deliveries / seconds,
		DeliveriesPerCPUSecond: deliveries / used.Seconds(),
		DeliveryP50:            delivered.took[len(delivered.took)/2],
		DeliveryP99:            delivered.took[len(delivered.took)*99/100],
		ServerCores:            used.Seconds() / seconds,
		ClientCores:            (after.clientCPU - before.clientCPU).Seconds() / seconds,
	}
	return total, nil
}
